//! The address of an object store. Errors never quote it, since a wrong one may hold a password.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use super::{Error, NAME_BYTES_MAX, is_plain_path};

/// Where objects are kept.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Location {
    /// `s3://BUCKET/PREFIX`.
    #[non_exhaustive]
    S3 {
        /// The bucket's name.
        bucket: String,
        /// The prefix of each object's name: empty, or ending in a slash.
        prefix: String,
    },
    /// `file:///PATH`. The folder must exist, so that a missing mount is not an empty store.
    Folder(PathBuf),
}

impl FromStr for Location {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let invalid = |rule: &str| Error::Invalid(format!("the store's {rule}"));
        if text.contains(['?', '#']) {
            return Err(invalid("location takes no options; use the AWS_* variables"));
        }
        if text.starts_with("file:///") {
            let path = url::Url::parse(text).ok().and_then(|url| url.to_file_path().ok());
            return path
                .map(Self::Folder)
                .ok_or_else(|| invalid("folder must be an absolute path"));
        }
        let Some(rest) = text.strip_prefix("s3://") else {
            return Err(invalid("location must be s3://BUCKET/PREFIX or file:///PATH"));
        };
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        if !is_plain_path(bucket) {
            return Err(invalid(
                "bucket must be a name of letters, digits, '-', '_' and '.'; \
                 the endpoint and credentials come from the AWS_* variables",
            ));
        }
        let prefix = match prefix.trim_end_matches('/') {
            "" => String::new(),
            prefix if is_plain_path(prefix) => format!("{prefix}/"),
            _ => {
                return Err(invalid(&format!(
                    "prefix must be a path of up to {NAME_BYTES_MAX} letters, digits, '-', '_' \
                     and inner dots, with no empty part"
                )));
            }
        };
        Ok(Self::S3 { bucket: bucket.to_owned(), prefix })
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::S3 { bucket, prefix } => write!(f, "s3://{bucket}/{prefix}"),
            Self::Folder(path) => match url::Url::from_file_path(path) {
                Ok(url) => url.fmt(f),
                Err(()) => path.display().fmt(f),
            },
        }
    }
}
