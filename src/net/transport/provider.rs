//! The `rustls` crypto provider, and its installation for libraries that need a process-wide one.
//!
//! Links between nodes do not use the installed one. A provider of the application is kept.
//!
//! TLS uses `ring`, although `rustls` has deprecated that provider, because the alternative
//! compiles a large C library in every build. The price is that there is no post-quantum key
//! exchange.

use rustls::crypto::CryptoProvider;

/// Returns the provider that is based on `ring`.
#[expect(
    deprecated,
    reason = "it lacks post-quantum key exchange; see the comment at the top of this file"
)]
pub(super) fn ring() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// Installs a default provider if there is none. Otherwise `rustls` panics if two are compiled in.
pub fn install() {
    if CryptoProvider::get_default().is_none() {
        // Losing a race with another thread is fine: any provider will do.
        let _already_installed = ring().install_default();
    }
}

#[cfg(feature = "testing")]
pub fn is_installed() -> bool {
    CryptoProvider::get_default().is_some()
}
