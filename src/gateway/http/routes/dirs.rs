//! `/v1/dirs`: lists, makes and removes directories.

use crate::problem::Reply;
use crate::request::body::NoBody;
use crate::request::caller::{Caller, ChangeHeaders};
use crate::request::conditions::{NoConditions, quoted, weak_tags};
use crate::request::headers;
use crate::request::url::{Params, TreePath, read_level};
use axum::Json;
use axum::response::IntoResponse;
use dfs_client::limits::PAGE_ENTRIES_MAX;
use dfs_client::types::{DfsPath, DirTag, Name, Precondition};
use dfs_client::{Effect, Error, ListOptions, Op, Removal, Result};
use dfs_json::values::parse_mode;
use dfs_json::{ChangedJson, EntryJson, ListingJson, Revision, Trailer, learn_names};
use http::header::ETAG;
use http::{HeaderMap, StatusCode};
use serde::Deserialize;
use std::sync::OnceLock;
use utoipa::IntoParams;

/// The entries of a page unless the request says otherwise, as in S3.
const PAGE_ENTRIES_DEFAULT: u64 = 1_000;
/// Each entry repeats the path of its directory. A page ends before these copies exceed this size.
const PAGE_PATH_BYTES_MAX: usize = 1 << 20;

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct ListQuery {
    /// Lists only the names after this one: the `next` of the previous page.
    after: Option<String>,
    /// The most entries to return. Default: 1,000.
    #[param(minimum = 1, maximum = 4096)]
    limit: Option<u64>,
    /// Makes `revision` valid for a recursive watch, however many shards the directory has.
    #[serde(default)]
    recursive_revision: bool,
    /// The consistency: `linearizable` (the default), `follower`, `bounded:DURATION` or `stale`.
    read: Option<String>,
}

impl ListQuery {
    fn options(&self, dir: &DfsPath) -> Result<ListOptions> {
        let limit = self.limit.unwrap_or(PAGE_ENTRIES_DEFAULT);
        if !(1..=PAGE_ENTRIES_MAX as u64).contains(&limit) {
            let error = Error::usage(format!("bad limit (not from 1 to {PAGE_ENTRIES_MAX})"));
            return Err(error.hint("pass the `next` of a page as `after` to get more"));
        }
        Ok(ListOptions {
            after: self.after.as_deref().map(Name::parse).transpose()?,
            limit: Some(limit.min((PAGE_PATH_BYTES_MAX / dir.as_str().len()) as u64)),
            attrs: true,
            level: read_level(self.read.as_deref())?,
        })
    }
}

/// List a directory
///
/// Returns one page, in name order. To follow the directory, watch from the `revision` of the first.
#[utoipa::path(
    get, path = "/v1/dirs/{path}", tag = "directories",
    params(
        ListQuery,
        ("If-None-Match" = Option<String>, Header, nullable = false,
            description = "Gives 304 if the listing still has this ETag, its `validator`."),
    ),
    responses(
        (status = 200, description = "A page of entries.", body = ListingJson),
        (status = 304, description = "The listing has not changed."),
    ),
)]
pub(super) async fn list_dir(
    caller: Caller,
    TreePath(path): TreePath,
    Params(query): Params<ListQuery>,
    headers: HeaderMap,
) -> Reply {
    let client = caller.client();
    let options = query.options(&path)?;
    let known = headers::text(&headers, "If-None-Match")?;
    let known = known.and_then(|list| weak_tags(&list).find_map(DirTag::parse));
    if let Some(known) = known
        && client
            .fs()
            .is_listing_current(&path, known, &options)
            .await?
    {
        return Ok((StatusCode::NOT_MODIFIED, [(ETAG, quoted(known))]).into_response());
    }
    let pages = client.fs().list(&path, options);
    let listing = pages.with_cursor(query.recursive_revision).all().await?;
    let mut names = client.fs().account_names();
    let mut paths = Vec::<DfsPath>::new();
    for (name, info) in &listing.entries {
        learn_names(&mut names, client, info).await?;
        paths.push(path.join(name)?);
    }
    let entries = paths.iter().zip(&listing.entries);
    let entries = entries.map(|(path, (_, info))| EntryJson::new(path, info, &names));
    let document = ListingJson {
        path: &path,
        entries: entries.collect(),
        trailer: Trailer {
            revision: listing.cursor.as_ref().map(Revision),
            dir_version: Some(listing.dir.version),
            one_point_in_time: listing.one_point_in_time,
            validator: listing.validator.map(|tag| tag.to_string()),
            truncated: listing.next.is_some(),
            next: listing.next.clone(),
        },
    };
    let etag = listing.validator.map(|tag| [(ETAG, quoted(tag))]);
    Ok((etag, Json(document)).into_response())
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct MakeQuery {
    /// Also makes missing ancestors, and accepts an existing directory.
    #[serde(default)]
    parents: bool,
    /// The permission bits in octal. Default: 755.
    mode: Option<String>,
}

/// Make a directory
#[utoipa::path(
    put, path = "/v1/dirs/{path}", tag = "directories",
    params(MakeQuery, ChangeHeaders),
    responses(
        (status = 200, description = "With `parents`: it existed already.", body = ChangedJson),
        (status = 201, description = "The directory was made.", body = ChangedJson),
    ),
)]
pub(super) async fn make_dir(
    caller: Caller,
    TreePath(path): TreePath,
    Params(query): Params<MakeQuery>,
    _: NoConditions,
    mut change: ChangeHeaders,
    _: NoBody,
) -> Reply {
    let mode = query.mode.as_deref().map(parse_mode).transpose()?;
    let client = caller.changing(&mut change, [&path])?;
    let made = client
        .fs()
        .mkdir(&path, mode, query.parents, &change.ids)
        .await?;
    let status = match made.done.effect {
        Effect::Unchanged => StatusCode::OK,
        _ => StatusCode::CREATED,
    };
    Ok((
        status,
        Json(ChangedJson::new(&path, &made.done, &made.op_id)),
    )
        .into_response())
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct DeleteQuery {
    /// Also removes everything below the directory.
    #[serde(default)]
    recursive: bool,
    /// Bypasses the trash, so that nothing can be undeleted.
    #[serde(default)]
    purge: bool,
}

/// Remove a directory
///
/// A tree is removed in one step if the user owns all its directories or is an administrator.
/// Otherwise its entries are removed one by one, and the code `partial` says that some remain.
/// Inside a versioned tree, each file gets a delete marker, and the directories with markers are hidden.
#[utoipa::path(
    delete, path = "/v1/dirs/{path}", tag = "directories",
    params(DeleteQuery, ChangeHeaders),
    responses((status = 200, description = "The directory was removed.", body = ChangedJson)),
)]
pub(super) async fn delete_dir(
    caller: Caller,
    TreePath(path): TreePath,
    Params(DeleteQuery { recursive, purge }): Params<DeleteQuery>,
    _: NoConditions,
    mut change: ChangeHeaders,
    _: NoBody,
) -> Reply {
    let client = caller.changing(&mut change, [&path])?;
    let ids = &change.ids;
    let first_failure = OnceLock::new();
    let removed = if recursive {
        let on_failure = |error: &Error| {
            first_failure.get_or_init(|| error.to_string());
        };
        client
            .fs()
            .remove_tree(&path, purge, ids, &on_failure)
            .await
    } else {
        let op = Op::Remove {
            path: path.clone(),
            what: Removal::EmptyDir,
            precondition: Precondition::Any,
            purge,
            posix: None,
        };
        client.fs().change(op, ids).await
    };
    let removed = removed.map_err(|mut error| {
        if let Some(first) = first_failure.get() {
            error.hint = Some(format!("the first failure was {first}"));
        }
        error
    })?;
    Ok(Json(ChangedJson::new(&path, &removed.done, &removed.op_id)).into_response())
}
