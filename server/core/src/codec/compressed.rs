//! The encoding of compressed values, which is the same in entries and in blocks, and of changes of dictionaries.

use super::DecodeError;
use super::wire::{Reader, Writer};
use crate::command::{Compressed, DictionaryChange};
use crate::ids::Index;
use crate::limits::COMPRESSED_BYTES_MAX;

pub(crate) fn write_compressed(out: &mut Writer, value: &Compressed) {
    out.u64(value.dictionary.map_or(0, |id| id.0));
    out.u64(value.length.into());
    out.fixed_u32(value.checksum);
    out.bytes(&value.frame);
}

pub(crate) fn read_compressed(input: &mut Reader) -> Result<Compressed, DecodeError> {
    let dictionary = Some(Index(input.u64()?)).filter(|id| id.0 > 0);
    let length = input.u32()?;
    if length == 0 || length as usize > COMPRESSED_BYTES_MAX {
        return Err(DecodeError::Contradiction("a compressed value's length"));
    }
    Ok(Compressed { dictionary, length, checksum: input.fixed_u32()?, frame: input.bytes()? })
}

pub(super) fn write_dictionary_change(out: &mut Writer, change: &DictionaryChange) {
    match change {
        DictionaryChange::Add(value) => {
            out.u8(1);
            out.bytes(value);
        }
        DictionaryChange::Remove(ids) => {
            out.u8(2);
            out.u64(ids.len() as u64);
            ids.iter().for_each(|id| out.u64(id.0));
        }
    }
}

pub(super) fn read_dictionary_change(input: &mut Reader) -> Result<DictionaryChange, DecodeError> {
    match input.u8()? {
        1 => input.bytes().map(DictionaryChange::Add),
        2 => input.list(|input| input.u64().map(Index)).map(DictionaryChange::Remove),
        found => Err(DecodeError::Tag { what: "change of dictionaries", found }),
    }
}
