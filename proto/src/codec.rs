//! Like tonic's own codec, but with buffers that fit their messages. tonic's buffers start at 8 KiB, which is slow to
//! allocate for each small call, and they are copied repeatedly while they grow for a range of many keys.

use std::marker::PhantomData;

use prost::Message;
use tonic::Status;
use tonic::codec::{BufferSettings, EncodeBuf, Encoder};
use tonic_prost::ProstDecoder;

/// Bytes of a new buffer: enough for a read, and for the answer to a write.
const FIRST_BYTES: usize = 128;

/// Messages of a stream are sent together up to this size, as in tonic.
const TOGETHER_BYTES: usize = 32 << 10;

/// The codec of all services.
#[derive(Clone, Debug)]
pub struct Codec<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for Codec<T, U> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T, U> tonic::codec::Codec for Codec<T, U>
where
    T: Message + 'static,
    U: Message + Default + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = Roomy<T>;
    type Decoder = ProstDecoder<U>;

    fn encoder(&mut self) -> Roomy<T> {
        Roomy(PhantomData)
    }

    fn decoder(&mut self) -> ProstDecoder<U> {
        ProstDecoder::new(BufferSettings::new(FIRST_BYTES, TOGETHER_BYTES))
    }
}

/// Encodes into a buffer that never has to grow.
#[derive(Clone, Debug)]
pub struct Roomy<T>(PhantomData<T>);

impl<T: Message> Encoder for Roomy<T> {
    type Item = T;
    type Error = Status;

    fn encode(&mut self, message: T, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.reserve(message.encoded_len());
        message.encode(buffer).map_err(|error| Status::internal(error.to_string()))
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(FIRST_BYTES, TOGETHER_BYTES)
    }
}
