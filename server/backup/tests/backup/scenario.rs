//! The operations that every location of backups must support.

#![expect(clippy::unwrap_used, reason = "in a test a panic is the message")]

use std::path::Path;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use kvd_backup::{Chain, Key, Repository, choose};
use kvd_offline::Moment;
use ring::digest;

/// Larger than the part of a file that is sent at once.
pub(crate) const CONTENT_BYTES: usize = 12 << 20;

/// Encryption without optimisation is slow.
const SEALED_BYTES: usize = 300_000;

fn key(folder: &Path, digits: &str) -> Option<Key> {
    let path = folder.join("key");
    std::fs::write(&path, digits.repeat(32) + "\n").unwrap();
    Some(Key::read(&path).unwrap())
}

async fn write(place: &Repository, begun: SystemTime, content: &[u8]) -> Chain {
    let mut upload = place.begin(begun, 7).unwrap();
    let hash = digest::digest(&digest::SHA256, content);
    for piece in content.chunks(1 << 20).chain([hash.as_ref()]) {
        upload.push(Bytes::copy_from_slice(piece)).await.unwrap();
    }
    upload.finish().await.unwrap()
}

async fn read(place: &Repository, chain: &Chain) -> anyhow::Result<Vec<u8>> {
    let mut read = Vec::new();
    place
        .snapshot(chain, |bytes| {
            read.extend_from_slice(bytes);
            Ok(())
        })
        .await?;
    Ok(read)
}

pub(crate) async fn keeps_backups(url: &str, folder: &Path) {
    let own_key = key(folder, "0a");
    let begun = SystemTime::UNIX_EPOCH + Duration::from_secs(1_700_000_000);
    let other_key = key(folder, "0b");
    for (key, wrong, bytes) in
        [(None, own_key.clone(), CONTENT_BYTES), (own_key, other_key, SEALED_BYTES)]
    {
        let content: Vec<u8> = (0..bytes).map(|at| at.to_le_bytes()[1]).collect();
        let place = Repository::open(url, key).unwrap();
        assert!(place.chains().await.unwrap().is_empty());
        let mut chain = write(&place, begun, &content).await;
        place.check(&chain).await.unwrap();
        for (number, journal) in [&b"one"[..], &[3; 100_000]].into_iter().enumerate() {
            let until = begun + Duration::from_secs(number as u64 + 10);
            place.add(&mut chain, until, journal).await.unwrap();
        }
        let later = write(&place, begun + Duration::from_secs(60), b"later").await;

        let chains = place.chains().await.unwrap();
        assert_eq!(chains.len(), 2);
        let found = choose(&chains, Moment::Time(begun + Duration::from_secs(30))).unwrap();
        assert_eq!((&found.parts, found.until()), (&chain.parts, begun + Duration::from_secs(11)));
        assert!(found.bytes > (bytes + 100_000) as u64);
        let snapshot = read(&place, found).await.unwrap();
        assert!(snapshot[..snapshot.len() - 32] == content);
        assert_eq!(place.journal(found, found.parts[0]).await.unwrap(), "one");
        assert_eq!(place.journal(found, found.parts[1]).await.unwrap(), vec![3; 100_000]);

        let stranger = Repository::open(url, wrong).unwrap();
        assert!(read(&stranger, &later).await.is_err());
        assert!(stranger.check(&later).await.is_err());
        for chain in &chains {
            place.remove(chain).await.unwrap();
        }
        assert!(place.chains().await.unwrap().is_empty());
    }
}
