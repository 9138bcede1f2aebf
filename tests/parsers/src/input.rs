//! The shape that the inputs of all targets share: `mode | chunking | bytes`.
//!
//! A target that needs several parts finds a separator between them instead of a length in front of them. So a mutation
//! that inserts or removes bytes changes one part only.

use std::iter;

const SEPARATOR: &[u8] = b"\xfe|\xfd";

/// One input.
#[derive(Clone, Copy)]
pub(crate) struct Input<'a> {
    /// Selects how the target uses the bytes.
    pub(crate) mode: u8,
    /// Selects the sizes in which the bytes arrive; see [`chunks`].
    pub(crate) chunking: u8,
    pub(crate) bytes: &'a [u8],
}

impl<'a> Input<'a> {
    pub(crate) fn of(input: &'a [u8]) -> Option<Self> {
        let (&[mode, chunking], bytes) = input.split_first_chunk()?;
        Some(Self { mode, chunking, bytes })
    }

    /// The bytes between the separators.
    pub(crate) fn parts(self) -> impl Iterator<Item = &'a [u8]> {
        let mut rest = Some(self.bytes);
        iter::from_fn(move || {
            let bytes = rest?;
            let end = bytes.windows(SEPARATOR.len()).position(|window| window == SEPARATOR);
            rest = end.map(|end| &bytes[end + SEPARATOR.len()..]);
            Some(&bytes[..end.unwrap_or(bytes.len())])
        })
    }
}

/// An input with these parts.
pub(crate) fn seed(mode: u8, parts: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Vec<u8> {
    let parts: Vec<Vec<u8>> = parts.into_iter().map(|part| part.as_ref().to_vec()).collect();
    [&[mode, 0x42][..], &parts.join(SEPARATOR)].concat()
}

/// The chunking in which all bytes arrive at once.
pub(crate) const WHOLE: u8 = u8::MAX;

/// Splits bytes into chunks of two alternating sizes: 1 to 16 bytes, and 1 byte to 32 KiB.
pub(crate) fn chunks(mut bytes: &[u8], chunking: u8) -> impl Iterator<Item = &[u8]> {
    let sizes = match chunking {
        WHOLE => [usize::MAX; 2],
        _ => [1 + usize::from(chunking & 0xf), 1 << (chunking >> 4)],
    };
    sizes.into_iter().cycle().map_while(move |size| {
        bytes.split_off(..size.min(bytes.len())).filter(|chunk| !chunk.is_empty())
    })
}

/// Damages a block of a file as a part says: `block | offset, 2 bytes | new bytes`. Without new bytes, the block is
/// filled with zeros.
pub(crate) fn overwrite(file: &mut [u8], block_bytes: usize, part: &[u8]) {
    let Some((&[block, low, high], new)) = part.split_first_chunk() else { return };
    let start = usize::from(block) % (file.len() / block_bytes) * block_bytes;
    let block = &mut file[start..start + block_bytes];
    if new.is_empty() {
        block.fill(0);
    }
    let offset = usize::from(u16::from_le_bytes([low, high])) % block_bytes;
    block[offset..].iter_mut().zip(new).for_each(|(old, new)| *old = *new);
}

/// A part for [`overwrite`] that leaves these eight bytes as they are.
pub(crate) fn unchanged(file: &[u8], block_bytes: usize, block: u8, offset: u16) -> Vec<u8> {
    let start = usize::from(block) * block_bytes + usize::from(offset);
    [&[block][..], &offset.to_le_bytes(), &file[start..start + 8]].concat()
}
