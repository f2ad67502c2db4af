//! `quorate keys`: prints the number and the size of the keys by prefix.

use bytesize::ByteSize;
use clap::Args;
use quorate_data::command::entry::DATABASES;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{Fleet, with_fleet};
use crate::admin::arguments::FleetSelector;
use crate::admin::fleet::STATUS_BYTES_MAX;
use crate::admin::{Failure, answer, plain};
use crate::node::browse::patterns::Pattern;
use crate::node::browse::prefixes::{ListKeys, Listing, PAGE_ROWS};
use crate::node::monitoring::operator::Request;

/// The arguments of `keys`.
#[derive(Clone, Debug, Args)]
pub struct Keys {
    /// Show only the keys that begin with this. It may end with `*`, as in the table
    #[arg(value_name = "PREFIX", default_value = "", hide_default_value = true)]
    prefix: String,
    /// Show only the keys that contain this text, such as a player's id
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    find: String,
    /// The number of the database [default: all]
    #[arg(short = 'n', long, value_name = "NUMBER", value_parser = clap::value_parser!(u8).range(..i64::from(DATABASES)))]
    db: Option<u8>,
    /// The page of the table, each with 100 rows
    #[arg(long, value_name = "NUMBER", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    page: u16,
    #[command(flatten)]
    fleet: FleetSelector,
}

impl Keys {
    pub(in crate::admin) fn run(&self) -> Result<(), Failure> {
        answer(&with_fleet(&self.fleet, async |fleet| self.table(fleet).await)?)
    }

    pub(super) async fn table(&self, fleet: &Fleet) -> Result<String, Failure> {
        let prefix = self.prefix.strip_suffix('*').unwrap_or(&self.prefix).to_owned().into();
        let from = usize::from(self.page - 1) * PAGE_ROWS;
        let query = ListKeys { database: self.db, prefix, find: self.find.clone().into(), from };
        let mut stream = fleet.request(Request::Keys).await?;
        let exchange = async {
            stream.write_all(&serde_json::to_vec(&query)?).await?;
            stream.shutdown().await?;
            let mut bytes = Vec::new();
            // Each byte of a name takes up to four in JSON.
            stream.take(4 * STATUS_BYTES_MAX).read_to_end(&mut bytes).await?;
            std::io::Result::Ok(serde_json::from_slice::<Result<Listing, String>>(&bytes)?)
        };
        let listing = exchange.await.map_err(|error| fleet.broken(&error))?;
        Ok(format_table(&listing.map_err(|reason| Failure::Fatal(plain(&reason)))?, self.page))
    }
}

fn format_table(listing: &Listing, page: u16) -> String {
    if listing.keys == 0 {
        return "No key matches. A prefix and --find are plain text, and no patterns.\n".to_owned();
    }
    let line = |[size, keys, database, kind, name]: [&str; 5]| {
        format!("{size:>10}  {keys:>9}  {database:>2}  {kind:6}  {name}\n")
    };
    let mut text = line(["SIZE", "KEYS", "DB", "TYPE", "NAME"]);
    for row in &listing.rows {
        let kind = plain(row.kind.as_deref().unwrap_or("mixed"));
        let size = ByteSize(row.bytes).to_string();
        text +=
            &line([&size, &row.keys.to_string(), &row.database.to_string(), &kind, &row.label()]);
    }
    let pages = listing.row_count.div_ceil(PAGE_ROWS);
    let place = if pages > 1 || page > 1 {
        format!("; this is --page {page} of {pages}")
    } else {
        String::new()
    };
    let size = ByteSize(listing.bytes).to_string();
    text += &line([&size, &listing.keys.to_string(), "", "", &format!("in all{place}")]);
    if !listing.patterns.is_empty() {
        text += "\nThe largest patterns, in which * stands for a part with a digit:\n";
    }
    for Pattern { label, keys, bytes } in &listing.patterns {
        text += &line([&ByteSize(*bytes).to_string(), &keys.to_string(), "", "", &plain(label)]);
    }
    text
}
