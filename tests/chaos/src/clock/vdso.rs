//! Finds functions and free space in the vDSO, which is a 64-bit ELF image. Positions are relative to its start.

use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;

use anyhow::{Context as _, Result, bail, ensure};

const SECTION_HEADER_BYTES: u64 = 64;
const SYMBOL_BYTES: u64 = 24;
/// `SHT_DYNSYM`.
const SYMBOL_TABLE: u64 = 11;
/// The first bytes hold the ELF header and program headers, which differ between different images.
const HEADER_BYTES: u64 = 256;

/// An unchanged copy of the vDSO.
pub(super) struct Vdso {
    image: Vec<u8>,
}

/// The fields of an ELF section header that locate its contents.
struct Section {
    kind: u64,
    start: u64,
    bytes: u64,
    /// For a symbol table, the index of the section with the names.
    link: u64,
}

impl Vdso {
    pub(super) fn own() -> Result<Self> {
        let range = locate("self")?;
        let mut image = vec![0; (range.end - range.start).try_into()?];
        File::open("/proc/self/mem")?.read_exact_at(&mut image, range.start)?;
        ensure!(image.starts_with(b"\x7fELF\x02\x01"), "the vDSO has an unknown format");
        Ok(Self { image })
    }

    /// Fails if another process has a different image, as a 32-bit program does.
    pub(super) fn ensure_same(&self, memory: &File, start: u64) -> Result<()> {
        let mut header = vec![0; HEADER_BYTES.try_into()?];
        memory.read_exact_at(&mut header, start)?;
        ensure!(header == self.bytes(0, HEADER_BYTES)?, "it has a different vDSO");
        Ok(())
    }

    /// The position of this many unused bytes, in the padding of the last page.
    pub(super) fn free_space(&self, bytes: u64) -> Result<u64> {
        // Only tools read the section headers and the sections without an address. Both follow the loaded segment.
        let segment = self.number(0x20, 8)?; // e_phoff
        ensure!(self.number(segment, 4)? == 1, "the vDSO does not start with a loaded segment");
        let used = self.number(segment + 40, 8)?; // p_memsz
        let start = u64::try_from(self.image.len())?.checked_sub(bytes);
        start.filter(|&start| start >= used).context("this kernel's vDSO has too little free space")
    }

    /// The bytes that a function occupies.
    pub(super) fn function(&self, name: &str) -> Result<Range<u64>> {
        let symbols = self.symbol_table()?;
        let names = self.section(symbols.link)?.start;
        let wanted = [name.as_bytes(), b"\0"].concat();
        for index in 0..symbols.bytes / SYMBOL_BYTES {
            let symbol = symbols.start + index * SYMBOL_BYTES;
            if self.bytes(names + self.number(symbol, 4)?, wanted.len().try_into()?)? == wanted {
                let start = self.number(symbol + 8, 8)?; // st_value
                return Ok(start..start + self.number(symbol + 16, 8)?); // st_size
            }
        }
        bail!("the vDSO lacks {name}")
    }

    pub(super) fn bytes(&self, at: u64, count: u64) -> Result<&[u8]> {
        let range = usize::try_from(at)?..usize::try_from(at.saturating_add(count))?;
        self.image.get(range).context("the vDSO refers to bytes outside itself")
    }

    fn symbol_table(&self) -> Result<Section> {
        let count = self.number(0x3c, 2)?; // e_shnum
        let mut sections = (0..count).filter_map(|index| self.section(index).ok());
        sections.find(|section| section.kind == SYMBOL_TABLE).context("the vDSO has no symbols")
    }

    fn section(&self, index: u64) -> Result<Section> {
        let header = self.number(0x28, 8)? + index * SECTION_HEADER_BYTES; // e_shoff
        Ok(Section {
            kind: self.number(header + 4, 4)?,
            start: self.number(header + 24, 8)?,
            bytes: self.number(header + 32, 8)?,
            link: self.number(header + 40, 4)?,
        })
    }

    /// Reads a little-endian number of `width` bytes.
    fn number(&self, at: u64, width: u64) -> Result<u64> {
        Ok(self.bytes(at, width)?.iter().rfold(0, |number, &byte| number << 8 | u64::from(byte)))
    }
}

/// The addresses of the vDSO in a process, given by its name in `/proc`. They change with each exec.
pub(super) fn locate(process: &str) -> Result<Range<u64>> {
    let maps =
        fs::read_to_string(format!("/proc/{process}/maps")).context("reading its mappings")?;
    let line = maps.lines().find(|line| line.split_whitespace().nth(5) == Some("[vdso]"));
    let range = line.and_then(|line| line.split_once(' ')?.0.split_once('-'));
    let (start, end) = range.context("the process has no vDSO")?;
    Ok(u64::from_str_radix(start, 16)?..u64::from_str_radix(end, 16)?)
}
