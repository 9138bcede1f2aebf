//! Numbers the pages of a new file, and writes them unless the file is only planned.

use std::fmt;
use std::io::{self, Write};

use super::draft::Draft;
use super::{Layout, WriteError};
use crate::bbolt::format::{FREELIST, Header, Meta, PageSize};

/// Bytes written at once.
const WRITE_BYTES: usize = 128 << 10;

/// The page that lists the free pages. A new file has none.
const FREELIST_PAGE: u64 = 2;

/// The destination of pages.
pub(super) struct Output<'out> {
    page_size: PageSize,
    /// The number of the next page.
    next: u64,
    file: Option<File<'out>>,
}

struct File<'out> {
    /// Pages that were not yet passed on.
    ready: Vec<u8>,
    /// Where pages go as soon as there are enough; `None` if the caller takes them.
    to: Option<&'out mut (dyn Write + Send)>,
    /// The page before which the file must end, so far.
    end: u64,
    planned: Layout,
}

impl<'out> Output<'out> {
    /// Takes pages for their number only.
    pub(super) fn planned(page_size: PageSize) -> Self {
        Self { page_size, next: FREELIST_PAGE + 1, file: None }
    }

    /// Begins a file with this layout. Its last page, the root, cannot be written before [`Self::allow_root`].
    pub(super) fn begin(to: Option<&'out mut (dyn Write + Send)>, layout: &Layout) -> Self {
        let mut ready = Vec::with_capacity(WRITE_BYTES);
        let Layout { page_size, pages, root, .. } = *layout;
        for id in [0, 1] {
            let meta = Meta { page_size, root, freelist: FREELIST_PAGE, pages, transaction: id };
            meta.encode(id, &mut ready);
            fill_page(&mut ready, page_size);
        }
        Header { id: FREELIST_PAGE, kind: FREELIST, count: 0, overflow: 0 }.encode(&mut ready);
        fill_page(&mut ready, page_size);
        let file = File { ready, to, end: root, planned: layout.clone() };
        Self { file: Some(file), ..Self::planned(page_size) }
    }

    pub(super) fn page_size(&self) -> PageSize {
        self.page_size
    }

    /// Whether values are written, not only counted.
    pub(super) fn needs_values(&self) -> bool {
        self.file.is_some()
    }

    /// Lets the file end as planned if this is the planned content.
    pub(super) fn allow_root(&mut self, content: u64) -> Result<(), WriteError> {
        if let Some(file) = &mut self.file {
            if file.planned.content != content {
                return Err(WriteError::Changed);
            }
            file.end = file.planned.pages;
        }
        Ok(())
    }

    /// Takes a full page. Returns its number.
    pub(super) fn write(&mut self, draft: &Draft) -> Result<u64, WriteError> {
        let id = self.next;
        self.next += draft.pages(self.page_size);
        if let Some(file) = &mut self.file {
            if self.next > file.end {
                return Err(WriteError::Changed);
            }
            draft.write(id, self.page_size, &mut file.ready);
            if file.ready.len() >= WRITE_BYTES {
                file.pass_on()?;
            }
        }
        Ok(id)
    }

    /// The pages that were not yet passed on.
    pub(super) fn take(&mut self) -> Vec<u8> {
        self.file.as_mut().map(|file| std::mem::take(&mut file.ready)).unwrap_or_default()
    }

    /// Passes on what is left. Returns the number of pages.
    pub(super) fn finish(&mut self) -> io::Result<u64> {
        if let Some(file) = &mut self.file {
            file.pass_on()?;
        }
        Ok(self.next)
    }
}

impl File<'_> {
    fn pass_on(&mut self) -> io::Result<()> {
        if let Some(to) = &mut self.to {
            to.write_all(&self.ready)?;
            self.ready.clear();
        }
        Ok(())
    }
}

/// Adds zeros up to the end of the page.
fn fill_page(ready: &mut Vec<u8>, page_size: PageSize) {
    ready.resize(ready.len().next_multiple_of(page_size.bytes()), 0);
}

impl fmt::Debug for Output<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Output").field("next", &self.next).finish_non_exhaustive()
    }
}
