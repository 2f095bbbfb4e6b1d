//! Keeps the public paths of earlier releases resolving. New code must not use them.

#![allow(deprecated, missing_docs)]

use tokio::net::TcpListener;

use crate::net::{BindError, Binding, Listen};

#[deprecated(note = "renamed to `RoundReport`")]
pub use crate::rounds::RoundReport as Did;

#[deprecated(note = "renamed to `RoundRecorder`")]
pub use crate::rounds::RoundRecorder as RoundsOf;

#[deprecated(note = "renamed to `EffectiveValue`")]
pub use crate::config::EffectiveValue as Shown;

#[deprecated(note = "use `Binding`")]
pub async fn bind(listen: Listen) -> Result<TcpListener, BindError> {
    bind_protected(listen, false).await
}

#[deprecated(note = "use `Binding`")]
pub async fn bind_protected(listen: Listen, is_protected: bool) -> Result<TcpListener, BindError> {
    bind_reusing(listen, is_protected, false).await
}

#[deprecated(note = "use `Binding`")]
pub async fn bind_range(listen: Listen, last: u16) -> Result<TcpListener, BindError> {
    bind_range_protected(listen, last, false).await
}

#[deprecated(note = "use `Binding`")]
pub async fn bind_range_protected(
    listen: Listen,
    last: u16,
    is_protected: bool,
) -> Result<TcpListener, BindError> {
    Binding::new(listen).up_to(last).protected(is_protected).bind().await
}

#[deprecated(note = "use `Binding`")]
pub async fn bind_reusing(
    listen: Listen,
    is_protected: bool,
    reuse_port: bool,
) -> Result<TcpListener, BindError> {
    Binding::new(listen).protected(is_protected).reuse_port(reuse_port).bind().await
}

#[cfg(test)]
#[tokio::test]
async fn the_adapters_bind() {
    let any = Listen { addr: ([127, 0, 0, 1], 0).into(), key: "port", exposes: "", insecure: false };
    let held = bind_reusing(any, false, true).await.unwrap();
    let same = Listen { addr: held.local_addr().unwrap(), ..any };
    assert!(matches!(crate::bind(same).await, Err(BindError::InUse { .. })));
    bind_reusing(same, false, true).await.unwrap();
    bind_range(same, same.addr.port().saturating_add(200)).await.unwrap();
}
