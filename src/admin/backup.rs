//! `quorate backup`: writes the whole state of a running cluster, or that in its store, to one file.
//!
//! The backup is written under a temporary name, read back and verified, and only then renamed. The
//! target file is therefore either a complete backup or unchanged.

use std::fs::File;
use std::io::{BufReader, BufWriter, Read};
use std::path::{Path, PathBuf};

use quorate_cluster::Hold;
use quorate_data::keyspace::Limits;
use quorate_data::rdb::{self, FileReader};
use quorate_disk::log::{BackupFile, open_foreign};

use super::Failure;
use super::arguments::{Backup, Format};
use super::connection::Connection;
use super::fleet::NodePreference;
use super::target::{self, Environment};
use crate::node::lifetime::store::access_for;
use crate::node::monitoring::operator::Request;

const EXPIRING_FIELDS_NOTE: &str = "It has hash fields that expire, which need Redis 7.4 or later. For Valkey, use --format valkey.\n";

/// Takes a backup and returns a summary of the file's contents.
pub(super) fn backup(arguments: &Backup) -> Result<String, Failure> {
    let Backup { choice, at, .. } = arguments;
    let environment = Environment::read();
    let store = target::find_store(choice.fleet.url.as_deref(), &environment);
    if at.is_none() {
        let names_node = choice.http.is_some() || choice.fleet.node.is_some();
        match Connection::open(choice, NodePreference::Any, &environment) {
            Ok(connection) => return write(&connection, arguments),
            Err(Failure::Fatal(_)) if store.is_ok() && !names_node => {}
            Err(failure) => return Err(failure),
        }
    }
    let (url, address) = store?;
    let failed = |error| Failure::Fatal(format!("cannot read the store {address}: {error}"));
    let (runtime, remote) = (super::runtime()?, access_for(&url).open(&address).map_err(failed)?);
    let hold = runtime.block_on(remote.read_head()).map_err(failed)?.hold;
    if at.is_none() && hold == Hold::Retired {
        let why = format!("no node answers, and the fleet has gone on without the store {address}");
        return Err(Failure::Fatal(why));
    }
    let read = remote.read_backup(*at, Limits::default());
    let (state, complete_at) = runtime.block_on(read).map_err(failed)?;
    let contents = state.into_file(arguments.format != Format::Quorate);
    let summary = save(Box::new(contents.as_slice()), arguments)?;
    let reason = match (at, hold) {
        (Some(_), _) => "It",
        (None, Hold::Held) => {
            "No node answers, and the fleet has not stopped in order. A machine may have later writes than this backup, which"
        }
        (None, Hold::Released | Hold::Retired) => "The fleet has stopped, so it",
    };
    let time = complete_at.to_utc_text();
    Ok(format!("{summary}{reason} comes from the store {address}, and is complete up to {time}.\n"))
}

pub(super) fn write(connection: &Connection, arguments: &Backup) -> Result<String, Failure> {
    let request = if arguments.format == Format::Quorate { Request::Backup } else { Request::Rdb };
    save(connection.request(request)?, arguments)
}

fn save(body: Box<dyn Read + '_>, arguments: &Backup) -> Result<String, Failure> {
    let path = &arguments.file;
    // Not `.part`, which could be a user's unfinished download of that file.
    let temp_path = PathBuf::from(format!("{}.quorate-part", path.display()));
    let result = download(body, arguments.format, &temp_path).and_then(|bytes| {
        let mut note = "";
        let contents = match arguments.format {
            Format::Quorate => format!("{} chunks", verify(&temp_path)?),
            Format::Rdb | Format::Valkey => {
                let (keys, has_expiring_fields) = verify_rdb(&temp_path)?;
                if has_expiring_fields && arguments.format == Format::Rdb {
                    note = EXPIRING_FIELDS_NOTE;
                }
                format!("{keys} keys")
            }
        };
        let renamed = std::fs::rename(&temp_path, path).and_then(|()| sync_folder(path));
        renamed.map_err(|error| file_error(path, &error))?;
        Ok(format!("{}: {bytes} bytes in {contents}, verified\n{note}", path.display()))
    });
    if result.is_err() {
        // Best-effort cleanup: the caller needs the original error.
        let _removed = std::fs::remove_file(&temp_path);
    }
    result
}

fn file_error(path: &Path, error: &dyn std::fmt::Display) -> Failure {
    Failure::Fatal(format!("{}: {error}", path.display()))
}

/// Downloads the backup to `temp_path` and returns the file size in bytes.
fn download(
    mut body: Box<dyn Read + '_>,
    format: Format,
    temp_path: &Path,
) -> Result<u64, Failure> {
    let mut options = File::options();
    // A leftover could have another mode, or be a symlink in a shared folder.
    let _absent = std::fs::remove_file(temp_path);
    options.write(true).create_new(true);
    // A backup has all the data that a password protects.
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let mut file = options.open(temp_path).map_err(|error| file_error(temp_path, &error))?;
    let written = if format == Format::Valkey {
        let reader =
            FileReader::new(BufReader::new(body)).map_err(|error| file_error(temp_path, &error))?;
        rdb::file_for_valkey(reader, &mut BufWriter::new(&file))
    } else {
        std::io::copy(&mut body, &mut file).map(drop)
    };
    let synced = written.and_then(|()| file.sync_all()).and_then(|()| file.metadata());
    Ok(synced.map_err(|error| file_error(temp_path, &error))?.len())
}

/// Verifies every byte of a backup and returns its number of chunks.
fn verify(temp_path: &Path) -> Result<usize, Failure> {
    let pieces = BackupFile::open(temp_path).map_err(|error| Failure::Fatal(error.to_string()))?;
    pieces.skip(1).try_fold(0_usize, |count, piece| match piece {
        Ok(_) => Ok(count.saturating_add(1)),
        Err(error) => Err(Failure::Fatal(error.to_string())),
    })
}

/// Verifies an RDB file. Returns its key count and whether any hash has expiring fields.
fn verify_rdb(temp_path: &Path) -> Result<(usize, bool), Failure> {
    let to_failure = |error: rdb::Error| file_error(temp_path, &error);
    let file = open_foreign(temp_path).map_err(|error| Failure::Fatal(error.to_string()))?;
    let mut reader = FileReader::new(file).map_err(to_failure)?;
    let mut keys = 0_usize;
    let mut has_expiring_fields = false;
    while let Some(entry) = reader.next_key().map_err(to_failure)? {
        keys = keys.saturating_add(1);
        has_expiring_fields |= entry.value.has_expiring_fields();
    }
    Ok((keys, has_expiring_fields))
}

/// Syncs the parent folder to make a rename durable.
fn sync_folder(path: &Path) -> std::io::Result<()> {
    // Windows cannot open a folder as a file.
    if cfg!(windows) {
        return Ok(());
    }
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty());
    File::open(folder.unwrap_or(Path::new(".")))?.sync_all()
}
