//! The calls, one file per service. Requests and responses are the protobuf messages of the API.

mod auth;
mod cluster;
mod insight;
mod kv;
mod lease;
mod maintenance;
mod migration;
mod quota;
mod recipes;

pub use self::kv::RangeStream;
pub use self::lease::LeaseKeeper;
pub use self::maintenance::SnapshotStream;
pub use self::recipes::Leaders;

/// Defines calls with one request and one response. `reads` may be repeated freely, `writes` may not. Calls marked
/// `by keys` are restricted to the client's namespace.
macro_rules! unary {
    (by keys, $service:ident: $($(#[$doc:meta])* $effect:ident $name:ident($request:ty) -> $answer:ty;)*) => {
        impl Client {
            $($(#[$doc])*
            pub async fn $name(&self, mut request: $request) -> Result<$answer, Error> {
                let send = |channel: $crate::balance::Route, request| async move {
                    let bytes_max = channel.response_bytes_max;
                    let service = $service::new(channel);
                    service.max_decoding_message_size(bytes_max).$name(request).await
                };
                request.enter(self.namespace());
                let call = Call::$effect(stringify!($name));
                let mut answer: $answer = self.call(call, request, send).await?;
                answer.leave(self.namespace());
                Ok(answer)
            })*
        }
    };
    ($service:ident: $($(#[$doc:meta])* $effect:ident $name:ident($request:ty) -> $answer:ty;)*) => {
        impl Client {
            $($(#[$doc])*
            pub async fn $name(&self, request: $request) -> Result<$answer, Error> {
                let send = |channel: $crate::balance::Route, request| async move {
                    let bytes_max = channel.response_bytes_max;
                    let service = $service::new(channel);
                    service.max_decoding_message_size(bytes_max).$name(request).await
                };
                self.call(Call::$effect(stringify!($name)), request, send).await
            })*
        }
    };
}
pub(crate) use unary;
