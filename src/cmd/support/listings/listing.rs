//! Streams the entries of `ls` and `find` as text lines, as one JSON document, or as one JSON
//! document per line. The summary fields of the document follow its entries, so that no entry has
//! to be kept in memory.

use crate::output::entry::{Entry, LineStyle};
use crate::output::error::Outcome;
use crate::support::context::Context;
use dfs_client::{AccountNames, Client, ListOptions, Pages};
use dfs_core::error::Error;
use dfs_core::types::{DfsPath, Name};
use dfs_json::{NotModifiedJson, learn_names};
use dfs_proto::EntryInfo;
use serde::Serialize;

/// The output format of a listing.
#[derive(Clone, Copy)]
enum ListingFormat {
    /// One line of text per entry.
    Lines,
    /// `{"path",…,"entries":[…],…}`.
    Document,
    /// One JSON document per entry.
    Stream,
}

/// Writes one listing.
pub struct Listing<'a> {
    cx: &'a Context,
    client: &'a Client,
    names: AccountNames,
    format: ListingFormat,
    /// Applies to text output.
    pub style: LineStyle,
    is_open: bool,
    entries: u64,
}

impl<'a> Listing<'a> {
    pub fn new(cx: &'a Context, client: &'a Client, stream: bool) -> Self {
        let format = match (cx.json(), stream) {
            (true, true) => ListingFormat::Stream,
            (true, false) => ListingFormat::Document,
            (false, _) => ListingFormat::Lines,
        };
        Listing {
            style: LineStyle {
                long: false,
                human: false,
                terminal: cx.out.terminal,
            },
            cx,
            client,
            names: client.fs().account_names(),
            format,
            is_open: false,
            entries: 0,
        }
    }

    /// Returns whether the output is JSON.
    pub fn is_json(&self) -> bool {
        !matches!(self.format, ListingFormat::Lines)
    }

    /// Starts to read a directory, with its revision if the output has a place for that.
    pub fn pages(&self, path: &DfsPath, options: ListOptions, recursive: bool) -> Pages {
        let pages = self.client.fs().list(path, options);
        if self.has_trailer() {
            pages.with_cursor(recursive)
        } else {
            pages
        }
    }

    /// Returns whether the output ends with a [`Trailer`](dfs_json::Trailer).
    pub fn has_trailer(&self) -> bool {
        matches!(self.format, ListingFormat::Document)
    }

    /// Starts the listing. Call it after the first page has arrived, so that a failed listing
    /// writes nothing.
    pub fn open(&mut self, path: &DfsPath) -> Outcome {
        if std::mem::replace(&mut self.is_open, true) || !self.has_trailer() {
            return Ok(());
        }
        self.cx.out.write(|out| {
            out.write_all(b"{\"path\":")?;
            serde_json::to_writer(&mut *out, path)?;
            out.write_all(b",\"entries\":[")
        })
    }

    /// Writes one page of the directory `dir`.
    pub async fn page(&mut self, dir: &DfsPath, entries: &[(Name, EntryInfo)]) -> Outcome {
        let ListingFormat::Lines = self.format else {
            for (name, info) in entries {
                self.entry("", &dir.join(name)?, info).await?;
            }
            return Ok(());
        };
        for (_, info) in entries {
            learn_names(&mut self.names, self.client, info).await?;
        }
        let names = &self.names;
        self.cx.out.write(|out| {
            entries.iter().try_for_each(|(name, info)| {
                Entry { info, names }.write_line(out, name.as_str(), self.style)
            })
        })
    }

    /// Writes one entry. Text output prints it as `label`.
    pub async fn entry(&mut self, label: &str, path: &DfsPath, info: &EntryInfo) -> Outcome {
        learn_names(&mut self.names, self.client, info).await?;
        let names = &self.names;
        let entry = Entry { info, names };
        let out = &self.cx.out;
        self.entries += 1;
        match self.format {
            ListingFormat::Lines => out.write(|out| entry.write_line(out, label, self.style)),
            ListingFormat::Stream => {
                out.json(&entry.json(path))?;
                // The consumer reads the stream as it is produced.
                out.flush()
            }
            ListingFormat::Document => out.write(|out| {
                if self.entries > 1 {
                    out.write_all(b",")?;
                }
                Ok(serde_json::to_writer(out, &entry.json(path))?)
            }),
        }
    }

    /// Ends the listing, with `trailer` as the last fields of a JSON document.
    /// Another listing may follow.
    pub fn close(&mut self, trailer: &impl Serialize) -> Outcome {
        self.is_open = false;
        self.entries = 0;
        if !matches!(self.format, ListingFormat::Document) {
            return Ok(());
        }
        let tail = serde_json::to_string(trailer).map_err(|e| Error::failed(e.to_string()))?;
        let fields = tail.trim_start_matches('{').trim_end_matches('}');
        let comma = if fields.is_empty() { "" } else { "," };
        self.cx.out.json_text(&format!("]{comma}{fields}}}"))
    }
}

/// Reports that a path still has the validator that `--if-none-match` gave.
pub fn not_modified(cx: &Context, path: &DfsPath, validator: impl ToString) -> Outcome {
    if !cx.json() {
        return cx.advise(format_args!("{path}: not modified"));
    }
    cx.out.json(&NotModifiedJson {
        not_modified: true,
        path,
        validator: validator.to_string(),
    })
}
