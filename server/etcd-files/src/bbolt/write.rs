//! Writes a new file from its beginning to its end.
//!
//! The file begins with the number of its root page, which is known only after all buckets were laid out. So the
//! content is passed twice: the first pass only adds up sizes, the second one writes. Both distribute the keys over
//! pages with the same code. It keeps one unfinished page for each level of a tree, so memory does not grow with the
//! file.

mod draft;
mod output;
mod tree;

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io::{self, Write};

use bytes::BufMut as _;

use self::output::Output;
use self::tree::Tree;
use crate::bbolt::format::{BUCKET_BYTES, IS_BUCKET, PageSize};

/// Why a file cannot be written.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    /// The destination does not take the bytes.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// A key came before the first bucket.
    #[error("a key belongs to no bucket")]
    NoBucket,
    /// A key, or a bucket's name, is empty or too long.
    #[error("a key has {0} bytes, but bbolt accepts 1 to 32768")]
    KeyLength(usize),
    /// A value is too long.
    #[error("a value has {0} bytes, but bbolt accepts at most 2147483646")]
    ValueLength(usize),
    /// A key, or a bucket's name, is not greater than the one before it.
    #[error("the keys are not in ascending order")]
    Order,
    /// The second pass differs from the first one, so the written part is no valid file.
    #[error("the content changed while it was written")]
    Changed,
}

/// The layout of a file that can now be written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Layout {
    page_size: PageSize,
    pages: u64,
    /// The page of the bucket that contains all others.
    root: u64,
    /// Hash of the keys and of the values' lengths.
    content: u64,
}

impl Layout {
    /// Plans a file with the content that `content` passes.
    pub fn plan<E: From<WriteError>>(
        page_size: PageSize,
        content: impl FnOnce(&mut Pass<'_>) -> Result<(), E>,
    ) -> Result<Self, E> {
        let mut pass = Pass::plan(page_size);
        content(&mut pass)?;
        Ok(pass.finish()?)
    }

    /// The exact size of the file.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.pages * self.page_size.bytes() as u64
    }

    /// Writes the file. `content` must pass the same keys, and values of the same lengths, as for the plan. If it does
    /// not, this fails before the last page is written.
    pub fn write<E: From<WriteError>>(
        &self,
        to: &mut (dyn Write + Send),
        content: impl FnOnce(&mut Pass<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut pass = Pass::new(Output::begin(Some(to), self));
        content(&mut pass)?;
        pass.finish()?;
        Ok(())
    }
}

/// Takes the content of a file in order: each bucket, followed by its keys and values.
///
/// A caller that cannot pass everything in one call keeps the pass: [`Pass::plan`] begins the first one, and
/// [`Pass::write`] the second one, whose pages the caller takes.
#[derive(Debug)]
pub struct Pass<'out> {
    output: Output<'out>,
    /// The bucket that contains all others.
    root: Tree,
    /// The name and the content of the current bucket.
    bucket: Option<(Vec<u8>, Tree)>,
    content: DefaultHasher,
}

impl<'out> Pass<'out> {
    fn new(output: Output<'out>) -> Self {
        Self { output, root: Tree::new(), bucket: None, content: DefaultHasher::new() }
    }

    /// Begins to plan a file. [`Self::finish`] returns its layout.
    #[must_use]
    pub fn plan(page_size: PageSize) -> Self {
        Self::new(Output::planned(page_size))
    }

    /// Begins to write a file. Its pages stay in memory until [`Self::take`] returns them.
    #[must_use]
    pub fn write(layout: &Layout) -> Self {
        Self::new(Output::begin(None, layout))
    }

    /// The bytes that were written since the last call, if this pass writes to no destination of its own.
    #[must_use]
    pub fn take(&mut self) -> Vec<u8> {
        self.output.take()
    }

    /// Begins the next bucket. Its name must be greater than the one before.
    pub fn bucket(&mut self, name: &[u8]) -> Result<(), WriteError> {
        self.end_bucket()?;
        // No value has this length.
        (name, usize::MAX).hash(&mut self.content);
        self.bucket = Some((name.to_vec(), Tree::new()));
        Ok(())
    }

    /// Adds a key to the current bucket. It must be greater than the one before.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), WriteError> {
        self.put_with(key, value.len(), |page| page.extend_from_slice(value))
    }

    /// Like `put`, for a value that `append` appends to a page. The first pass needs only its length, and does not call
    /// `append`.
    pub fn put_with(
        &mut self,
        key: &[u8],
        value_bytes: usize,
        append: impl FnOnce(&mut Vec<u8>),
    ) -> Result<(), WriteError> {
        let (_name, tree) = self.bucket.as_mut().ok_or(WriteError::NoBucket)?;
        (key, value_bytes).hash(&mut self.content);
        tree.put(&mut self.output, key, 0, value_bytes, append)
    }

    /// Writes what is left of the current bucket, and adds the bucket to the root.
    fn end_bucket(&mut self) -> Result<(), WriteError> {
        let Some((name, tree)) = self.bucket.take() else { return Ok(()) };
        let page = tree.finish(&mut self.output)?;
        self.root.put(&mut self.output, &name, IS_BUCKET, BUCKET_BYTES, |value| {
            value.put_u64_le(page);
            value.put_u64_le(0);
        })
    }

    /// Ends the file. The second pass fails before it writes the last page if its content is not the planned one.
    pub fn finish(&mut self) -> Result<Layout, WriteError> {
        self.end_bucket()?;
        let content = self.content.finish();
        self.output.allow_root(content)?;
        let root = std::mem::replace(&mut self.root, Tree::new()).finish(&mut self.output)?;
        let page_size = self.output.page_size();
        Ok(Layout { page_size, pages: self.output.finish()?, root, content })
    }
}
