//! Brings a handle up to date with the outcome of its commit.

use crate::api::error::{invalid_response, lacks_permission};
use crate::handle::content::Content;
use crate::handle::file::FileHandle;
use crate::handle::in_flight::{Kind, Sent};
use crate::handle::version::Version;
use crate::state::reported::{set_attrs, written};
use crate::upload::rename::MovedFile;
use dfs_core::error::{Reason, Result};
use dfs_core::types::FileInfo;
use dfs_proto::{AttrChanges, Effect, OpOutput};
use std::sync::Arc;

impl FileHandle {
    /// Waits for the commit that an earlier call has left in flight, if any. If that was rejected,
    /// the changes are still there, and the next commit meets the reason itself.
    ///
    /// # Errors
    /// `unavailable` while its outcome is unknown.
    #[doc(hidden)]
    pub async fn settle(&mut self) -> Result<()> {
        if self.in_flight.is_some()
            && let Err(error) = Box::pin(self.await_outcome()).await
            && self.in_flight.is_some()
        {
            return Err(error.at(&self.path));
        }
        Ok(())
    }

    /// Waits for the commit in flight, and records it if it has succeeded.
    pub(super) async fn await_outcome(&mut self) -> Result<()> {
        let Some(in_flight) = &mut self.in_flight else {
            return Ok(());
        };
        let outcome = in_flight.outcome().await?;
        let sent = self.in_flight.take().expect("it was just awaited").sent;
        let changes_file = matches!(sent.kind, Kind::Content | Kind::Append);
        let recorded = outcome.and_then(|output| self.record(sent, output));
        recorded.map_err(|mut error| {
            // The shard no longer knows whether it has executed an earlier attempt.
            error.may_have_happened |= error.is(Reason::SessionExpired);
            self.is_in_doubt |= changes_file && error.may_have_happened;
            error
        })
    }

    fn record(&mut self, sent: Sent, OpOutput { etag, effect }: OpOutput) -> Result<()> {
        let reported = match effect {
            Effect::Attrs(attrs) => Some(attrs),
            _ if self.options.posix => {
                return Err(invalid_response("attributes").unknown_outcome());
            }
            _ => None,
        };
        // Those that were added meanwhile include the ones that were sent.
        if self.attrs == sent.attrs {
            self.attrs = AttrChanges::default();
        }
        // If the base was deleted, the shard has skipped the number after it.
        let follows_base = self
            .etag()
            .is_some_and(|base| base.version.next() == etag.version);
        let has_own_size = reported.is_some_and(|reported| reported.size == self.size());
        let is_interleaved = matches!(sent.kind, Kind::Append) && !(follows_base && has_own_size);
        let hole_bytes = if is_interleaved { 0 } else { self.hole_bytes() };
        match sent.kind {
            Kind::Attrs => {
                if let (Some(file), Some(reported)) = (&mut self.info, &reported) {
                    set_attrs(&mut file.attrs, reported, &sent.attrs);
                    file.attr_changes += u64::from(file.etag() == etag);
                } else {
                    self.info = None;
                }
                return Ok(());
            }
            Kind::Copy(place) => {
                self.path = Arc::new(place.path());
                self.info = None;
                self.own = None;
                self.place = place;
            }
            Kind::Content | Kind::Append => {}
        }
        let version = Version::new(etag, &self.place, &self.options, None);
        match reported.filter(|_| is_interleaved) {
            Some(reported) => self.content = Content::of(&version, reported.size),
            None => self.content.mark_committed(),
        }
        let client = &self.place.client;
        let author = client.rpc.with_hello(|hello| hello.user.0);
        let before = self.info.take();
        self.info = reported.map(|it| written(before, etag, author, &it, hole_bytes, &sent.attrs));
        let kept_at = self.own.filter(|_| sent.discards).map(|(_, at)| at);
        self.own = Some((etag, kept_at.unwrap_or_else(|| client.env().clock.now())));
        self.has_foreign_changes |= is_interleaved;
        self.version = Some(version);
        self.is_in_doubt = false;
        Ok(())
    }

    /// Continues on the copy by which a mount has moved the file, with all uncommitted changes.
    /// Returns false if the handle is at another version than was copied.
    #[doc(hidden)]
    pub fn continue_on_copy(&mut self, moved: &MovedFile) -> bool {
        let OpOutput {
            etag,
            effect: Effect::Attrs(reported),
        } = moved.copy.done
        else {
            return false;
        };
        if self.etag() != Some(moved.source) || self.in_flight.is_some() {
            return false;
        }
        let version = Version::new(etag, &self.place, &self.options, None);
        self.content
            .replace_base(Content::of(&version, reported.size));
        let author = self.place.client.rpc.with_hello(|hello| hello.user.0);
        let hole_bytes = self.info.as_ref().map_or(0, FileInfo::hole_bytes);
        let mut info = written(
            self.info.take(),
            etag,
            author,
            &reported,
            hole_bytes,
            &AttrChanges::default(),
        );
        info.attrs.id = etag.id;
        self.info = Some(info);
        self.version = Some(version);
        self.own = None;
        true
    }

    /// Replaces the pieces of a content without changes by the version that they add up to, which
    /// frees their buffers and pins. If that fails, they still do.
    pub(super) async fn read_from_version(&mut self) {
        let Some(version) = self.version.clone() else {
            return;
        };
        match version.reader().await {
            Ok(reader) => {
                let file = &reader.version.file;
                self.info.get_or_insert_with(|| file.clone()).content = file.content.clone();
                version.inherit_extents();
            }
            Err(error) if lacks_permission(&error) => {}
            Err(error) => {
                tracing::debug!(%error, "cannot open the version that was just committed");
                return;
            }
        }
        self.content = Content::of(&version, self.size());
    }
}
