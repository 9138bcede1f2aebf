//! Reads, writes and transactions on a few keys that all clients share. Every write is unique: a put has a unique
//! value, a delete also puts a marker.

use kvd_check::{
    Bytes, Compare, DeleteRequest, KeyRange, KeyValue, Outcome, PutRequest, RangeRequest, Relation,
    Reply, Request, Target, TxnOp, TxnRequest,
};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::Scene;
use super::asker::Asker;
use crate::convert::everything;

/// Keys that the clients share.
const KEYS: usize = 6;

/// The state of one client.
struct Kv {
    rng: StdRng,
    client: u64,
    written: u64,
    /// The newest revision of each key that this client knows, for comparisons that sometimes hold.
    changed: [i64; KEYS],
}

/// Sends requests until told to stop.
pub async fn work(scene: Scene, client: u64, seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut asker = Asker::new(&scene, client, &mut rng);
    let mut kv = Kv { rng, client, written: 0, changed: [0; KEYS] };
    while scene.goes_on() {
        scene.pause(&mut kv.rng).await;
        let newest = scene.record.newest();
        let request = kv.draw(newest);
        let outcome = asker.ask(&mut kv.rng, request).await;
        kv.remember(&outcome);
        if kv.looks_again(&outcome) {
            let request = RangeRequest { serializable: true, ..everything() };
            asker.ask_here(&mut kv.rng, Request::Range(request)).await;
        }
    }
}

fn name(key: usize) -> String {
    format!("k/{key}")
}

impl Kv {
    fn draw(&mut self, newest: i64) -> Request {
        let key = self.rng.random_range(0..KEYS);
        match self.rng.random_range(0..100) {
            0..30 => {
                let prev_kv = self.rng.random_bool(0.5);
                Request::Put(PutRequest { prev_kv, ..self.put(&name(key)) })
            }
            30..48 => Request::Txn(self.swap(key)),
            48..56 => Request::Txn(self.delete(KeyRange::one(name(key)))),
            56..58 => {
                let (from, to) = (name(key), name(key + 2));
                Request::Txn(self.delete(KeyRange::between(from, to)))
            }
            58..66 => Request::Txn(self.two_at_once(key)),
            66..78 => Request::Range(RangeRequest::of(KeyRange::one(name(key)))),
            78..84 => Request::Range(everything()),
            84..88 => {
                let range = RangeRequest::of(KeyRange::prefix(b"k/"));
                let limit = self.rng.random_range(1..4);
                let keys_only = self.rng.random_bool(0.5);
                Request::Range(RangeRequest { limit, keys_only, ..range })
            }
            88..90 => Request::Range(RangeRequest { count_only: true, ..everything() }),
            90..95 => Request::Range(RangeRequest { serializable: true, ..everything() }),
            _ => {
                let back = self.rng.random_range(-2..60);
                let revision = (newest - back).max(1);
                let serializable = self.rng.random_bool(0.3);
                Request::Range(RangeRequest { revision, serializable, ..everything() })
            }
        }
    }

    /// A put with a unique value.
    fn put(&mut self, key: &str) -> PutRequest {
        self.written += 1;
        // Sometimes a value that fills several disk sectors, so that its write can be torn, and that is compressed.
        let padding = if self.rng.random_bool(0.1) { self.rng.random_range(0..3000) } else { 0 };
        let value = format!("{}.{}.{}", self.client, self.written, filler(padding));
        PutRequest::of(key, value)
    }

    /// Puts a key if its last change is the one that this client knows, otherwise reads it.
    fn swap(&mut self, key: usize) -> TxnRequest {
        let keys = KeyRange::one(name(key));
        let target = Target::Mod(self.changed[key]);
        TxnRequest {
            compares: vec![Compare { keys: keys.clone(), target, result: Relation::Equal }],
            success: vec![TxnOp::Put(self.put(&name(key)))],
            failure: vec![TxnOp::Range(RangeRequest::of(keys))],
        }
    }

    /// Deletes keys, and puts this client's marker.
    fn delete(&mut self, keys: KeyRange) -> TxnRequest {
        let delete = DeleteRequest { keys, prev_kv: true };
        let mark = self.put(&format!("mark/{}", self.client));
        let success = vec![TxnOp::DeleteRange(delete), TxnOp::Put(mark)];
        TxnRequest { success, ..TxnRequest::default() }
    }

    /// Changes two keys and reads in between, with a nested transaction.
    fn two_at_once(&mut self, key: usize) -> TxnRequest {
        let (one, other) = (name(key), name((key + 1) % KEYS));
        let target = Target::Version(self.rng.random_range(0..3));
        let exists = Compare { keys: KeyRange::one(&*other), target, result: Relation::Greater };
        let within = TxnRequest {
            compares: vec![exists],
            success: vec![TxnOp::Put(PutRequest { prev_kv: true, ..self.put(&other) })],
            failure: vec![TxnOp::Range(RangeRequest::of(KeyRange::one(&*other)))],
        };
        TxnRequest {
            compares: Vec::new(),
            success: vec![
                TxnOp::Put(self.put(&one)),
                TxnOp::Range(RangeRequest::of(KeyRange::prefix(b"k/"))),
                TxnOp::Txn(within),
            ],
            failure: Vec::new(),
        }
    }

    /// Whether to check at once, with a serializable read, that the member has the write that it acknowledged.
    fn looks_again(&mut self, outcome: &Outcome) -> bool {
        let wrote = matches!(outcome, Outcome::Answered { reply, .. } if reply.wrote());
        wrote && self.rng.random_bool(0.2)
    }

    fn remember(&mut self, outcome: &Outcome) {
        let Outcome::Answered { reply, .. } = outcome else { return };
        let kvs: Vec<&KeyValue> = match reply {
            Reply::Range(range) => range.kvs.iter().collect(),
            Reply::Txn { replies, .. } => {
                let reads = replies.iter().filter_map(|reply| match reply {
                    Reply::Range(range) => Some(&range.kvs),
                    _ => None,
                });
                reads.flatten().collect()
            }
            _ => return,
        };
        for kv in kvs {
            let known = (0..KEYS).find(|key| kv.key == Bytes::from(name(*key)));
            if let Some(key) = known {
                self.changed[key] = kv.mod_revision;
            }
        }
    }
}

/// The beginning of one of two long texts, so that values with the same text get a dictionary. The longest ones grow, to
/// have a block of their own even if they are not compressed.
fn filler(length: usize) -> String {
    let mut rng = StdRng::seed_from_u64(length as u64 % 2);
    let length = if length > 2500 { 2 * length + 1500 } else { length };
    (0..length).map(|_| rng.random_range('a'..='z')).collect()
}
