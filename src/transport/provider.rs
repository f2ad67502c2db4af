//! Installs the process-wide `rustls` crypto provider, for libraries that need one.
//!
//! The links between nodes name their provider themselves. Invariant: a provider that the program
//! has installed is kept.

/// Sees to it that the process has a default provider. Without one, `rustls` panics in a program that has two compiled in.
pub(crate) fn install() {
    if rustls::crypto::CryptoProvider::get_default().is_none() {
        // Another thread may have installed one meanwhile; that one does as well.
        let _already_installed = rustls::crypto::ring::default_provider().install_default();
    }
}

/// Tells whether the process has a default provider.
#[cfg(test)]
pub(crate) fn is_installed() -> bool {
    rustls::crypto::CryptoProvider::get_default().is_some()
}
