//! Installs the process-wide `rustls` crypto provider, for libraries that need one.
//!
//! Links between nodes do not use it. A provider installed by the application is kept.

/// Installs a default provider if there is none. Otherwise `rustls` panics if two are compiled in.
pub(crate) fn install() {
    if rustls::crypto::CryptoProvider::get_default().is_none() {
        // Losing a race with another thread is fine: any provider will do.
        let _already_installed = rustls::crypto::ring::default_provider().install_default();
    }
}

#[cfg(test)]
pub(crate) fn is_installed() -> bool {
    rustls::crypto::CryptoProvider::get_default().is_some()
}
