//! An object store that speaks S3's protocol.
//!
//! `object_store` ends every request after 30 s, however much it has transferred. Here a download may take as long as
//! bytes arrive, and the timeout of an upload follows its size.

use std::cell::{Cell, RefCell};
use std::time::Duration;
use std::{env, fs, io};

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::multipart::{MultipartStore as _, PartId};
use object_store::path::Path;
use object_store::{
    Certificate, ClientConfigKey, ClientOptions, GetOptions, GetRange, ObjectStore as _,
    ObjectStoreExt as _,
};
use url::Url;

use super::{Chunks, Object, Store, Timeout, Wanted, if_found};

/// The variable that names a file with further CA certificates, as for AWS's own tools.
const CA_BUNDLE: &str = "AWS_CA_BUNDLE";

/// Timeout of a request without data, and of the wait for the next bytes of a response.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The slowest upload that does not time out at the first attempt.
const UPLOAD_BYTES_PER_SECOND: u64 = 4 << 10;

/// The longest timeout of one request.
const TIMEOUT_MAX: Duration = Duration::from_secs(3600);

pub(super) struct Bucket {
    url: Url,
    /// Made at the first use, so that a wrong setting fails backups and not the member's start.
    client: RefCell<Option<AmazonS3>>,
    /// A bucket with Object Lock demands a checksum of each upload, but some stores refuse that header.
    sends_checksums: Cell<bool>,
    /// Doubles when a request times out, and halves again when requests are quick.
    timeout: Cell<Duration>,
}

impl Bucket {
    pub(super) fn new(url: Url) -> Self {
        Self {
            url,
            client: RefCell::default(),
            sends_checksums: Cell::new(false),
            timeout: Cell::new(TIMEOUT),
        }
    }

    /// The client, and the key of a path.
    fn at(&self, path: &str) -> io::Result<(AmazonS3, Path)> {
        let root = Path::from_url_path(self.url.path()).map_err(io::Error::other)?;
        let key = Path::parse(format!("{root}/{path}")).map_err(io::Error::other)?;
        if let Some(client) = self.client.borrow().clone() {
            return Ok((client, key));
        }
        use_ring();
        let mut builder = from_env()?
            .with_url(self.url.as_str())
            .with_config(AmazonS3ConfigKey::Client(ClientConfigKey::Timeout), "7days")
            // Google Cloud Storage and others lack it.
            .with_disable_bulk_delete(true);
        if self.sends_checksums.get() {
            builder = builder.with_checksum_algorithm(Checksum::SHA256);
        }
        Ok((self.client.borrow_mut().insert(builder.build()?).clone(), key))
    }

    /// Whether the store has refused an upload because it had no checksum. All later uploads have one.
    fn learns_checksums(&self, error: &io::Error) -> bool {
        let is_demanded = error.to_string().to_lowercase().contains("content-md5");
        if is_demanded && !self.sends_checksums.replace(true) {
            self.client.take();
        }
        is_demanded
    }

    /// Waits for a request that sends this many bytes of a file.
    async fn upload<T>(
        &self,
        timeout: Timeout,
        bytes: usize,
        request: impl Future<Output = object_store::Result<T>>,
    ) -> io::Result<T> {
        match timeout {
            Timeout::Longest => within(TIMEOUT_MAX, request).await,
            Timeout::Adaptive => self.in_time(bytes, request).await,
        }
    }

    /// Waits for a request that sends this many bytes.
    async fn in_time<T>(
        &self,
        bytes: usize,
        request: impl Future<Output = object_store::Result<T>>,
    ) -> io::Result<T> {
        let (timeout, begun) = (self.timeout.get(), tokio::time::Instant::now());
        let sending = Duration::from_secs(bytes as u64 / UPLOAD_BYTES_PER_SECOND);
        let result = within(timeout + sending, request).await;
        match &result {
            Err(error) if error.kind() == io::ErrorKind::TimedOut => {
                self.timeout.set(TIMEOUT_MAX.min(timeout * 2));
            }
            Ok(_) if bytes > 0 && begun.elapsed() < timeout / 4 => {
                self.timeout.set(TIMEOUT.max(timeout / 2));
            }
            _ => {}
        }
        result
    }
}

/// Reads the variables `AWS_…`. The library does so too, but it takes certificates only with options that replace these.
fn from_env() -> io::Result<AmazonS3Builder> {
    let mut options = ClientOptions::new();
    if let Some(path) = env::var_os(CA_BUNDLE).filter(|path| !path.is_empty()) {
        let failed = |reason: &dyn std::fmt::Display| {
            io::Error::other(format!("{CA_BUNDLE}={}: {reason}", path.display()))
        };
        let bundle = fs::read(&path).map_err(|error| failed(&error))?;
        let certificates = Certificate::from_pem_bundle(&bundle).map_err(|error| failed(&error))?;
        if certificates.is_empty() {
            return Err(failed(&"the file has no certificate in PEM format"));
        }
        options = certificates.into_iter().fold(options, ClientOptions::with_root_certificate);
    }
    let settings = env::vars_os().filter_map(|(name, value)| {
        let name = name.to_str().filter(|name| name.starts_with("AWS_"))?;
        Some((name.to_ascii_lowercase().parse().ok()?, value.into_string().ok()?))
    });
    let builder = AmazonS3Builder::new().with_client_options(options);
    Ok(settings.fold(builder, |builder, (key, value)| builder.with_config(key, value)))
}

async fn within<T>(
    timeout: Duration,
    request: impl Future<Output = object_store::Result<T>>,
) -> io::Result<T> {
    let Ok(result) = tokio::time::timeout(timeout, request).await else {
        let text = format!("the object store did not respond within {} s", timeout.as_secs());
        return Err(io::Error::new(io::ErrorKind::TimedOut, text));
    };
    Ok(result?)
}

impl Store for Bucket {
    async fn list(&self, is_wanted: Wanted) -> io::Result<Vec<Object>> {
        let (client, root) = self.at("")?;
        let (mut listing, mut objects) = (client.list(Some(&root)), Vec::new());
        while let Some(object) = self.in_time(0, listing.try_next()).await? {
            let names = object.location.prefix_match(&root).into_iter().flatten();
            let names: Vec<String> = names.map(|name| name.as_ref().to_owned()).collect();
            if names.first().is_some_and(|directory| is_wanted(directory)) {
                objects.push(Object { path: names.join("/"), bytes: object.size });
            }
        }
        Ok(objects)
    }

    async fn get(&self, path: &str, offset: u64) -> io::Result<Chunks> {
        let (client, key) = self.at(path)?;
        let range = (offset > 0).then_some(GetRange::Offset(offset));
        let response = client.get_opts(&key, GetOptions { range, ..GetOptions::default() });
        let (chunks, timeout) =
            (self.in_time(0, response).await?.into_stream(), self.timeout.get());
        let chunks = stream::try_unfold(chunks, move |mut chunks| async move {
            Ok(within(timeout, chunks.try_next()).await?.map(|chunk| (chunk, chunks)))
        });
        Ok(chunks.boxed_local())
    }

    async fn put(&self, path: &str, content: Bytes, timeout: Timeout) -> io::Result<()> {
        let put = async || {
            let (client, key) = self.at(path)?;
            self.upload(timeout, content.len(), client.put(&key, content.clone().into())).await
        };
        match put().await {
            Err(error) if self.learns_checksums(&error) => put().await.map(drop),
            stored => stored.map(drop),
        }
    }

    async fn delete(&self, path: &str) -> io::Result<()> {
        let (client, key) = self.at(path)?;
        if_found(self.in_time(0, client.delete(&key)).await).map(drop)
    }

    async fn begin(&self, path: &str) -> io::Result<String> {
        let (client, key) = self.at(path)?;
        self.in_time(0, client.create_multipart(&key)).await
    }

    async fn append(
        &self,
        path: &str,
        id: &str,
        number: usize,
        chunk: Bytes,
        timeout: Timeout,
    ) -> io::Result<String> {
        let ((client, key), id) = (self.at(path)?, id.to_owned());
        let part =
            self.upload(timeout, chunk.len(), client.put_part(&key, &id, number, chunk.into()));
        // The whole upload must begin again.
        Ok(part.await.inspect_err(|error| _ = self.learns_checksums(error))?.content_id)
    }

    async fn complete(&self, path: &str, id: &str, receipts: Vec<String>) -> io::Result<()> {
        let ((client, key), id) = (self.at(path)?, id.to_owned());
        let parts = receipts.into_iter().map(|content_id| PartId { content_id }).collect();
        // The store may copy all chunks before it responds.
        within(TIMEOUT_MAX, client.complete_multipart(&key, &id, parts)).await.map(drop)
    }

    async fn abort(&self, path: &str, id: &str) -> io::Result<()> {
        let ((client, key), id) = (self.at(path)?, id.to_owned());
        if_found(self.in_time(0, client.abort_multipart(&key, &id)).await).map(drop)
    }
}

/// Sets the cryptography of the HTTP client, unless the process has chosen one before.
#[expect(
    deprecated,
    reason = "it lacks algorithms that resist quantum computers, as the rest of our TLS does"
)]
fn use_ring() {
    let _chosen_before = rustls::crypto::ring::default_provider().install_default();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_upload_that_has_timed_out_gets_more_time() {
        let bucket = Bucket::new(Url::parse("s3://bucket").unwrap());
        let slow = || async {
            tokio::time::sleep(3 * TIMEOUT).await;
            Ok(())
        };
        for is_stored in [false, false, true] {
            assert_eq!(bucket.upload(Timeout::Adaptive, 1, slow()).await.is_ok(), is_stored);
        }
    }
}
