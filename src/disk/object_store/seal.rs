//! Encrypts and authenticates objects, bound to their names.
//!
//! A sealed object is a format byte, a random salt of 32 bytes, and the ChaCha20-Poly1305
//! ciphertext with its tag. The salt gives each object a key of its own, so the nonce is constant.
//! A wrap is the data key sealed once under each secret, so a new secret rewrites no object.

use std::fmt;

use bytes::Bytes;
use quorate_net::transport::Secret;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce};
use ring::hkdf::{HKDF_SHA256, Salt};

use super::{Error, random, too_large};

const FORMAT: u8 = 1;
const HEADER_BYTES: usize = 1 + 32;
const KEY_BYTES: usize = 32;
/// The name to which a wrap is bound. No object can have it.
const WRAP_NAME: &str = "data key";

/// The random key with which a fleet seals its objects.
#[derive(Clone)]
pub struct DataKey([u8; KEY_BYTES]);

impl DataKey {
    /// The bytes that sealing adds to an object.
    pub const OVERHEAD: usize = HEADER_BYTES + 16;
    /// The bytes of a wrap for each secret. Such a part never begins with 0.
    pub const WRAP_PART_BYTES: usize = KEY_BYTES + Self::OVERHEAD;

    /// Creates a key.
    ///
    /// # Errors
    /// Fails if the system has no random bytes.
    pub fn generate() -> Result<Self, Error> {
        random().map(Self)
    }

    /// Encrypts the contents of the object `name`. The result differs each time.
    ///
    /// # Errors
    /// Fails if the system has no random bytes.
    pub fn seal(&self, name: &str, plain: &[u8]) -> Result<Bytes, Error> {
        seal(&self.0, name, plain).map(Bytes::from)
    }

    /// Returns `true` if `bytes` has the layout of a sealed object, under whichever key: the format
    /// byte, a salt that looks random, and room for a tag. Real ones fail less than once in 2^48.
    pub fn has_seal(bytes: &[u8]) -> bool {
        let Some([FORMAT, salt @ ..]) = bytes.get(..HEADER_BYTES) else { return false };
        let is_first = |at: &usize| !salt[..*at].contains(&salt[*at]);
        let distinct = (0..salt.len()).filter(is_first).count();
        bytes.len() > Self::OVERHEAD && distinct >= salt.len() / 2 && !bytes.is_ascii()
    }

    /// Decrypts the object `name`.
    ///
    /// # Errors
    /// Fails if it is damaged, or was sealed with another name or key.
    pub fn open(&self, name: &str, sealed: &[u8]) -> Result<Bytes, Error> {
        open(&self.0, name, sealed).map(Bytes::from).ok_or_else(|| {
            Error::Invalid(format!(
                "object {name} is damaged, or has another key or a newer format"
            ))
        })
    }

    /// Encrypts this key so that any one of `secrets` recovers it.
    ///
    /// # Errors
    /// Fails if there is no secret, or the system has no random bytes.
    pub fn wrap(&self, secrets: &[&Secret]) -> Result<Bytes, Error> {
        if secrets.is_empty() {
            return Err(Error::Invalid("the store needs a secret to encrypt its objects".into()));
        }
        let mut wrap = Vec::new();
        for secret in texts(secrets) {
            wrap.extend(seal(secret.as_bytes(), WRAP_NAME, &self.0)?);
        }
        Ok(wrap.into())
    }

    /// Recovers a key from the result of [`Self::wrap`].
    ///
    /// # Errors
    /// Fails if none of `secrets` fits.
    pub fn from_wrap(wrap: &[u8], secrets: &[&Secret]) -> Result<Self, Error> {
        let key = texts(secrets).find_map(|secret| {
            wrap.chunks(Self::WRAP_PART_BYTES)
                .find_map(|part| open(secret.as_bytes(), WRAP_NAME, part)?.try_into().ok())
        });
        key.map(Self).ok_or_else(|| {
            Error::Invalid(
                "the store was written with another secret, or its key is damaged".into(),
            )
        })
    }
}

impl fmt::Debug for DataKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DataKey")
    }
}

/// Returns each secret as text, including the second one of a URL that lists two.
fn texts(secrets: &[&Secret]) -> impl Iterator<Item = String> {
    secrets
        .iter()
        .flat_map(|secret| [Some(*secret), secret.second()])
        .flatten()
        .map(Secret::to_text)
}

fn cipher(key: &[u8], header: &[u8]) -> (LessSafeKey, Nonce) {
    let extracted = Salt::new(HKDF_SHA256, header).extract(key);
    let key = extracted.expand(&[b"quorate bucket v1"], &CHACHA20_POLY1305);
    let key = key.expect("HKDF can give 32 bytes");
    (LessSafeKey::new(key.into()), Nonce::assume_unique_for_key([0; 12]))
}

fn seal(key: &[u8], name: &str, plain: &[u8]) -> Result<Vec<u8>, Error> {
    let mut sealed = Vec::with_capacity(plain.len() + DataKey::OVERHEAD);
    sealed.push(FORMAT);
    sealed.extend(random()?);
    let (key, nonce) = cipher(key, &sealed);
    sealed.extend_from_slice(plain);
    let tag = key.seal_in_place_separate_tag(nonce, Aad::from(name), &mut sealed[HEADER_BYTES..]);
    sealed.extend_from_slice(tag.map_err(|_| Error::Invalid(too_large(&name)))?.as_ref());
    Ok(sealed)
}

fn open(key: &[u8], name: &str, sealed: &[u8]) -> Option<Vec<u8>> {
    let (header @ [FORMAT, ..], body) = sealed.split_at_checked(HEADER_BYTES)? else { return None };
    let (key, nonce) = cipher(key, header);
    let mut plain = body.to_vec();
    let length = key.open_in_place(nonce, Aad::from(name), &mut plain).ok()?.len();
    plain.truncate(length);
    Some(plain)
}
