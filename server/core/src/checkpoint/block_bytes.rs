//! The content of a block in a checkpoint.

use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;

/// A block that takes less memory as long as it is not encoded.
pub trait LazyBlock: Debug + Send + Sync {
    /// The length of [`Self::encode`]'s result.
    fn encoded_len(&self) -> usize;

    /// The block as a store keeps it.
    fn encode(&self) -> Bytes;
}

/// A block in a checkpoint.
#[derive(Clone, Debug)]
pub enum BlockBytes {
    /// As a store keeps it.
    Encoded(Bytes),
    /// A store encodes only a few of these at a time.
    Lazy(Arc<dyn LazyBlock>),
}

impl BlockBytes {
    /// The length of [`Self::encode`]'s result.
    pub fn encoded_len(&self) -> usize {
        match self {
            Self::Encoded(bytes) => bytes.len(),
            Self::Lazy(block) => block.encoded_len(),
        }
    }

    /// The block as a store keeps it.
    pub fn encode(&self) -> Bytes {
        match self {
            Self::Encoded(bytes) => bytes.clone(),
            Self::Lazy(block) => block.encode(),
        }
    }
}

impl From<Bytes> for BlockBytes {
    fn from(bytes: Bytes) -> Self {
        Self::Encoded(bytes)
    }
}

impl PartialEq for BlockBytes {
    fn eq(&self, other: &Self) -> bool {
        self.encode() == other.encode()
    }
}

impl Eq for BlockBytes {}
