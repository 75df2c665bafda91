//! The codec between tonic and the generated messages.

use bytes::{Buf, Bytes};
use std::marker::PhantomData;
use tonic::Status;
use tonic::codec::{self, BufferSettings, DecodeBuf, EncodeBuf};

/// A message that a call can send.
pub trait Encode: Send + Sync + 'static {
    /// Appends the message to `buffer`.
    fn encode_to(&self, buffer: &mut EncodeBuf<'_>);
}

/// A message that a call can receive.
pub trait Decode: Sized + Send + Sync + 'static {
    /// Decodes one whole message.
    fn decode_from(bytes: Bytes) -> Result<Self, Status>;
}

/// Implements [`Encode`] and [`Decode`] for prost messages. A blanket implementation would be generic, and so be
/// compiled again by each crate that uses it.
macro_rules! messages {
    ($($message:ty),* $(,)?) => {$(
        impl $crate::rpc::Encode for $message {
            #[inline(never)]
            fn encode_to(&self, buffer: &mut tonic::codec::EncodeBuf<'_>) {
                prost::Message::encode_raw(self, buffer);
            }
        }

        impl $crate::rpc::Decode for $message {
            #[inline(never)]
            fn decode_from(bytes: bytes::Bytes) -> Result<Self, tonic::Status> {
                prost::Message::decode(bytes).map_err($crate::rpc::invalid_message)
            }
        }
    )*};
}
pub(crate) use messages;

/// The gRPC specification asks for `INTERNAL` if a message cannot be parsed (`doc/statuscodes.md`).
pub(crate) fn invalid_message(error: prost::DecodeError) -> Status {
    Status::internal(error.to_string())
}

/// A message that is decoded later.
impl Decode for Bytes {
    fn decode_from(bytes: Bytes) -> Result<Self, Status> {
        Ok(bytes)
    }
}

/// A message of any type, on its way out.
pub(super) type Outgoing = Box<dyn Encode>;

pub(super) fn erase(message: impl Encode) -> Outgoing {
    Box::new(message)
}

/// Sends messages of any type, and receives those of type `M`.
pub(super) struct Codec<M>(PhantomData<M>);

impl<M> Codec<M> {
    pub(super) fn new() -> Self {
        Self(PhantomData)
    }
}

impl<M: Decode> codec::Codec for Codec<M> {
    type Encode = Outgoing;
    type Decode = M;
    type Encoder = Encoder;
    type Decoder = Decoder<M>;

    fn encoder(&mut self) -> Encoder {
        Encoder
    }

    fn decoder(&mut self) -> Decoder<M> {
        Decoder::new(BufferSettings::default())
    }
}

pub(super) struct Encoder;

impl codec::Encoder for Encoder {
    type Item = Outgoing;
    type Error = Status;

    fn encode(&mut self, message: Outgoing, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        message.encode_to(buffer);
        Ok(())
    }
}

pub(super) struct Decoder<M> {
    buffer: BufferSettings,
    message: PhantomData<M>,
}

impl<M> Decoder<M> {
    pub(super) fn new(buffer: BufferSettings) -> Self {
        Self { buffer, message: PhantomData }
    }
}

impl<M: Decode> codec::Decoder for Decoder<M> {
    type Item = M;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<M>, Status> {
        // This splits the message off the receive buffer without copying it.
        let bytes = buffer.copy_to_bytes(buffer.remaining());
        M::decode_from(bytes).map(Some)
    }

    fn buffer_settings(&self) -> BufferSettings {
        self.buffer
    }
}
