//! An object store that fails, loses responses, stores late, lists late and breaks off downloads.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::sync::LazyLock;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use kvd_backup::{Chunks, Object, Store, Timeout, Wanted};
use rand::RngExt as _;
use rand::rngs::StdRng;
use tokio::time::{Instant, sleep};

/// The longest time for which a listing lacks a new file.
pub(in crate::scenes) const LISTING_LAG: Duration = Duration::from_secs(3);

/// One clock for all hosts of a simulation, whose own clocks begin anew with each start.
fn now() -> Instant {
    static BEGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
    turmoil::sim_elapsed().map_or_else(Instant::now, |elapsed| *BEGIN + elapsed)
}

/// The content and the faults of the store.
pub(in crate::scenes) struct Bucket {
    /// Each file, and from when on listings have it.
    pub(in crate::scenes) files: BTreeMap<String, (Bytes, Instant)>,
    /// The chunks of each unfinished upload, and when it began.
    pub(in crate::scenes) uploads: BTreeMap<String, (Vec<Bytes>, Instant)>,
    /// The line of history that wrote each directory.
    pub(in crate::scenes) owners: BTreeMap<String, usize>,
    pub(in crate::scenes) is_flaky: bool,
    pub(in crate::scenes) is_down: bool,
    pub(in crate::scenes) denies_deletes: bool,
    pub(in crate::scenes) deleted: usize,
    /// Changes that a line of history made in the directory of another one.
    pub(in crate::scenes) trespasses: Vec<String>,
    rng: StdRng,
}

impl Bucket {
    pub(in crate::scenes) fn new(rng: StdRng) -> Rc<RefCell<Self>> {
        Rc::new(RefCell::new(Self {
            files: BTreeMap::new(),
            uploads: BTreeMap::new(),
            owners: BTreeMap::new(),
            is_flaky: false,
            is_down: false,
            denies_deletes: false,
            deleted: 0,
            trespasses: Vec::new(),
            rng,
        }))
    }

    fn touch(&mut self, line: usize, path: &str) {
        let directory = path.split('/').next().unwrap_or_default().to_owned();
        if *self.owners.entry(directory).or_insert(line) != line {
            self.trespasses.push(format!("line {line} changed {path}"));
        }
    }

    fn store(&mut self, line: usize, path: String, content: Bytes) {
        self.touch(line, &path);
        let lag = LISTING_LAG.mul_f64(if self.is_flaky { self.rng.random() } else { 0.0 });
        self.files.insert(path, (content, now() + lag));
    }
}

/// The store, as the members of one line of history or an operator reach it.
#[derive(Clone)]
pub(in crate::scenes) struct Access {
    pub(in crate::scenes) bucket: Rc<RefCell<Bucket>>,
    pub(in crate::scenes) line: usize,
}

impl Access {
    /// Sends a request. It takes effect even if its sender has crashed or has got an error meanwhile.
    async fn request<T: 'static>(
        &self,
        effect: impl FnOnce(&mut Bucket, usize) -> io::Result<T> + 'static,
    ) -> io::Result<T> {
        let (latency, fate) = {
            let bucket = &mut *self.bucket.borrow_mut();
            let fate = if bucket.is_flaky { bucket.rng.random_range(0..60) } else { 59 };
            (
                Duration::from_millis(bucket.rng.random_range(5..300)),
                if bucket.is_down { 0 } else { fate },
            )
        };
        if fate == 0 {
            sleep(latency).await;
            return Err(io::Error::other("the request was lost"));
        }
        let Self { bucket, line } = self.clone();
        let response = tokio::task::spawn_local(async move {
            sleep(if fate == 1 { latency * 5 } else { latency }).await;
            effect(&mut bucket.borrow_mut(), line)
        });
        match fate {
            1 => Err(io::Error::other("the request timed out")),
            2 => response.await?.and(Err(io::Error::other("the response was lost"))),
            _ => response.await?,
        }
    }
}

fn missing() -> io::Error {
    io::ErrorKind::NotFound.into()
}

impl Store for Access {
    /// Small, so that the snapshots of small states are uploaded in several chunks.
    const CHUNK_BYTES: usize = 8 << 10;

    async fn list(&self, is_wanted: Wanted) -> io::Result<Vec<Object>> {
        self.request(move |bucket, _| {
            let listed = bucket.files.iter().filter(|(path, (_, from))| {
                *from <= now() && path.split('/').next().is_some_and(|it| is_wanted(it))
            });
            let listed = listed.map(|(path, (file, _))| (path.clone(), file.len() as u64));
            Ok(listed.map(|(path, bytes)| Object { path, bytes }).collect())
        })
        .await
    }

    async fn get(&self, path: &str, offset: u64) -> io::Result<Chunks> {
        let (path, offset) = (path.to_owned(), usize::try_from(offset).expect("files are small"));
        self.request(move |bucket, _| {
            let rest = bucket.files.get(&path).ok_or_else(missing)?.0.slice(offset..);
            let chunks = match bucket.is_flaky && rest.len() > 1 && bucket.rng.random_bool(0.3) {
                true => {
                    vec![Ok(rest.slice(..rest.len() / 2)), Err(io::Error::other("it broke off"))]
                }
                false => vec![Ok(rest)],
            };
            Ok(stream::iter(chunks).boxed_local())
        })
        .await
    }

    async fn put(&self, path: &str, content: Bytes, _: Timeout) -> io::Result<()> {
        let path = path.to_owned();
        self.request(|bucket, line| {
            bucket.store(line, path, content);
            Ok(())
        })
        .await
    }

    async fn delete(&self, path: &str) -> io::Result<()> {
        let path = path.to_owned();
        self.request(move |bucket, line| {
            if bucket.denies_deletes {
                return Err(io::ErrorKind::PermissionDenied.into());
            }
            bucket.touch(line, &path);
            bucket.deleted +=
                usize::from(bucket.files.remove(&path).is_some() && path.ends_with(".db"));
            Ok(())
        })
        .await
    }

    async fn begin(&self, _: &str) -> io::Result<String> {
        self.request(|bucket, _| {
            let id = bucket.rng.random::<u64>().to_string();
            bucket.uploads.insert(id.clone(), (Vec::new(), now()));
            Ok(id)
        })
        .await
    }

    async fn append(
        &self,
        _: &str,
        id: &str,
        number: usize,
        chunk: Bytes,
        _: Timeout,
    ) -> io::Result<String> {
        let id = id.to_owned();
        self.request(move |bucket, _| {
            let (chunks, _) = bucket.uploads.get_mut(&id).ok_or_else(missing)?;
            assert_eq!(chunks.len(), number);
            chunks.push(chunk);
            Ok(String::new())
        })
        .await
    }

    async fn complete(&self, path: &str, id: &str, _: Vec<String>) -> io::Result<()> {
        let (path, id) = (path.to_owned(), id.to_owned());
        self.request(move |bucket, line| {
            let (chunks, _) = bucket.uploads.remove(&id).ok_or_else(missing)?;
            bucket.store(line, path, chunks.concat().into());
            Ok(())
        })
        .await
    }

    async fn abort(&self, _: &str, id: &str) -> io::Result<()> {
        let id = id.to_owned();
        self.request(move |bucket, _| {
            bucket.uploads.remove(&id);
            Ok(())
        })
        .await
    }
}
