//! Reads an RDB file key by key.
//!
//! Holds the hash templates and one value in memory. The checksum is verified at the end.

use std::collections::BTreeSet;
use std::io::Read;

use bytes::Bytes;

use super::input::{Error, Input, Limits};
use super::libraries::LIBRARY;
use super::read::{KEY_METADATA, module_name, skip_key_metadata, skip_module, value};
use super::templates::Templates;
use super::{Value, valkey};

/// The version that Redis 8.12 writes.
pub(super) const VERSION_MAX: u32 = 17;

/// The version that Valkey 9.2 writes.
const VERSION_MAX_VALKEY: u32 = 81;

/// The first version with a checksum.
const VERSION_CHECKSUM: u32 = 5;

const MAGIC: &[u8] = b"REDIS";

/// Valkey has used its own magic string and version numbers since 9.0.
const MAGIC_VALKEY: &[u8] = b"VALKEY";

/// The start of a file that Valkey 9.2 has compressed as a whole.
const MAGIC_COMPRESSED: &[u8] = b"VCS";

/// The opcode of a field that describes the file, such as the version of its server.
const AUXILIARY: u8 = 250;

/// Maximum number of bytes of a key or server version to quote in an error.
const EXCERPT_MAX: usize = 128;

/// Fails for a version that is later than those of Redis 8.12 and Valkey 9.2.
pub(super) const fn check_version(version: u32) -> Result<(), Error> {
    let known = if valkey::is_version(version) { VERSION_MAX_VALKEY } else { VERSION_MAX };
    if version <= known { Ok(()) } else { Err(Error::Version { found: version, known }) }
}

/// Returns the start of `text`, escaped, to quote in an error.
#[must_use]
pub fn excerpt(text: &[u8]) -> String {
    text.get(..EXCERPT_MAX).unwrap_or(text).escape_ascii().to_string()
}

/// Returns `true` if `prefix` starts with the magic string of an RDB file.
#[must_use]
pub fn is_file(prefix: &[u8]) -> bool {
    [MAGIC, MAGIC_VALKEY, MAGIC_COMPRESSED].iter().any(|magic| prefix.starts_with(magic))
}

/// A key with its value.
#[derive(Clone, Debug, PartialEq)]
pub struct FileEntry {
    /// The database number.
    pub database: u64,
    /// The key.
    pub key: Bytes,
    /// The expiry time, in milliseconds since the Unix epoch.
    pub deadline: Option<u64>,
    /// The value.
    pub value: Value,
}

/// Data in a file that is skipped when reading keys.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LeftOut {
    /// A function library, available from [`FileReader::take_libraries`].
    Functions,
    /// Auxiliary data of the named module.
    Module(String),
}

/// A streaming reader for RDB files.
#[derive(Debug)]
pub struct FileReader<R> {
    input: Input<R>,
    version: u32,
    database: u64,
    left_out: BTreeSet<LeftOut>,
    libraries: Vec<Bytes>,
    templates: Templates,
    is_ended: bool,
    /// The server that wrote the file, with its version.
    server: Option<String>,
    /// The key whose value could not be read.
    failed_key: Option<String>,
}

impl<R: Read> FileReader<R> {
    /// Reads and validates the file header.
    ///
    /// # Errors
    /// Fails if `source` is not an RDB file, or has an unsupported version.
    pub fn new(source: R) -> Result<Self, Error> {
        let reader = Self::open(source)?;
        check_version(reader.version)?;
        Ok(reader)
    }

    /// Like [`FileReader::new`], but defers the version check to [`FileReader::next_key`], so that
    /// the error can name the server.
    pub fn open(source: R) -> Result<Self, Error> {
        let mut input = Input::new(source, Limits::NONE);
        let head = input.array::<9>()?;
        if head.starts_with(MAGIC_COMPRESSED) {
            let what = "compression of the whole file (set rdbcompression to lzf, and save again)";
            return Err(input.damaged(what));
        }
        let digits = head.strip_prefix(MAGIC).or_else(|| head.strip_prefix(MAGIC_VALKEY));
        let digits = digits.and_then(|digits| std::str::from_utf8(digits).ok());
        let version = digits.and_then(|digits| digits.parse().ok()).filter(|version| *version > 0);
        let version = version.ok_or_else(|| input.damaged("no RDB header"))?;
        let left_out = BTreeSet::new();
        let server = None;
        let failed_key = None;
        Ok(Self {
            input,
            version,
            database: 0,
            left_out,
            libraries: Vec::new(),
            templates: Templates::default(),
            is_ended: false,
            server,
            failed_key,
        })
    }

    /// Describes the server that wrote the file, and the unreadable key, for error messages.
    pub fn origin(&self) -> String {
        let server = self.server.as_deref().unwrap_or("an unknown server");
        let key = self.failed_key.as_ref().map(|key| format!(", key '{key}'")).unwrap_or_default();
        format!("written by {server} in RDB version {}{key}", self.version)
    }

    /// Returns the next key, or `None` at the end. Like Redis, skips empty collections.
    ///
    /// # Errors
    /// Fails on an I/O error, or on corrupt or unsupported data.
    pub fn next_key(&mut self) -> Result<Option<FileEntry>, Error> {
        let mut deadline = None;
        while !self.is_ended {
            let input = &mut self.input;
            let opcode = input.byte()?;
            if opcode != AUXILIARY {
                check_version(self.version)?;
            }
            let is_valkey = valkey::is_version(self.version);
            match opcode {
                // `BLESS` has protected the next key from eviction.
                241 if !is_valkey => {}
                242 if is_valkey => {
                    return Err(input.damaged("a command of the replication stream (save again)"));
                }
                242 => self.templates.define(input)?,
                // In Valkey this opcode marks a slot import, whose keys are incomplete.
                KEY_METADATA if is_valkey => {
                    return Err(
                        input.damaged("an unfinished import of slots (save again after it)")
                    );
                }
                KEY_METADATA => {
                    skip_key_metadata(input)?;
                    self.left_out.insert(LeftOut::Module("metadata of keys".to_owned()));
                }
                // Slot info (cluster mode): slot, key count and expiring key count.
                244 => drop((input.length()?, input.length()?, input.length()?)),
                246 => return Err(input.damaged("functions of a release candidate of Redis 7.0")),
                LIBRARY => {
                    self.libraries.push(input.text()?);
                    self.left_out.insert(LeftOut::Functions);
                }
                247 => {
                    let module = module_name(input.length()?);
                    skip_module(input)?;
                    self.left_out.insert(LeftOut::Module(module));
                }
                // LRU idle time and LFU frequency.
                248 => drop(input.length()?),
                249 => drop(input.byte()?),
                AUXILIARY => self.auxiliary()?,
                // Resize hint: key count and expiring key count.
                251 => drop((input.length()?, input.length()?)),
                252 => deadline = Some(input.number()?),
                253 => deadline = Some(u64::from(u32::from_le_bytes(input.array()?)) * 1000),
                254 => self.database = input.length()?,
                255 => self.end()?,
                kind => {
                    if let Some(entry) = self.entry(kind, deadline.take())? {
                        return Ok(Some(entry));
                    }
                }
            }
        }
        Ok(None)
    }

    fn auxiliary(&mut self) -> Result<(), Error> {
        let name = self.input.text()?;
        let value = self.input.text()?;
        match &*name {
            b"valkey-ver" => self.server = Some(format!("Valkey {}", excerpt(&value))),
            b"redis-ver" if self.server.is_none() => {
                self.server = Some(format!("Redis {}", excerpt(&value)));
            }
            _ => {}
        }
        Ok(())
    }

    fn entry(&mut self, kind: u8, deadline: Option<u64>) -> Result<Option<FileEntry>, Error> {
        self.input.begin_value();
        let key = self.input.text()?;
        let value =
            value(&mut self.input, kind, self.version, &self.templates).map_err(|error| {
                let Error::Module { name, .. } = error else {
                    self.failed_key = Some(excerpt(&key));
                    return error;
                };
                Error::Module { key: String::from_utf8_lossy(&key).into_owned(), name }
            })?;
        let database = self.database;
        Ok((!value.is_empty()).then_some(FileEntry { database, key, deadline, value }))
    }

    fn end(&mut self) -> Result<(), Error> {
        self.is_ended = true;
        if self.version < VERSION_CHECKSUM {
            return Ok(());
        }
        let computed = self.input.checksum();
        let stored = self.input.number()?;
        // Redis writes zero if checksums are disabled.
        let is_valid = stored == 0 || stored == computed;
        if is_valid { Ok(()) } else { Err(self.input.damaged("a checksum mismatch")) }
    }

    /// Takes the code of the function libraries read so far.
    pub fn take_libraries(&mut self) -> Vec<Bytes> {
        std::mem::take(&mut self.libraries)
    }

    /// Returns the kinds of data skipped so far.
    #[must_use]
    pub const fn left_out(&self) -> &BTreeSet<LeftOut> {
        &self.left_out
    }
}
