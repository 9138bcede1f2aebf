//! A snapshot in etcd's form: pieces of 32 KiB, then one message with the SHA-256 of all pieces.

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream};
use kvd_config::STORAGE_VERSION;
use kvd_member::error::RequestError;
use kvd_member::request::BackupPart;
use kvd_proto::etcdserverpb::SnapshotResponse;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::grpc::status;

/// Maximum bytes of the piece in one message.
const BLOB_BYTES: usize = 32 << 10;

/// The snapshot file as messages.
pub(super) fn messages(
    parts: mpsc::Receiver<Result<BackupPart, RequestError>>,
) -> impl Stream<Item = Result<SnapshotResponse, Status>> {
    ReceiverStream::new(parts).flat_map(|part| {
        stream::iter(match part {
            Ok(part) => blobs(part).map(Ok).collect(),
            Err(error) => vec![Err(status::status(error))],
        })
    })
}

fn blobs(part: BackupPart) -> impl Iterator<Item = SnapshotResponse> {
    let BackupPart { mut bytes, left_bytes } = part;
    std::iter::from_fn(move || {
        let blob: Bytes = bytes.split_to(bytes.len().min(BLOB_BYTES));
        (!blob.is_empty()).then(|| SnapshotResponse {
            header: None,
            remaining_bytes: left_bytes + bytes.len() as u64,
            blob,
            version: STORAGE_VERSION.to_owned(),
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_piece_says_what_is_still_to_come() {
        let part = BackupPart { bytes: Bytes::from(vec![7; BLOB_BYTES + 512]), left_bytes: 1024 };
        let told: Vec<_> =
            blobs(part).map(|blob| (blob.blob.len(), blob.remaining_bytes)).collect();
        assert_eq!(told, [(BLOB_BYTES, 1536), (512, 1024)]);
    }
}
