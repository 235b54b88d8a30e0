//! `/v1/files`: reads, writes and removes files.

use crate::problem::{Problem, Reply};
use crate::request::body::{Content, NoBody};
use crate::request::caller::{Caller, ChangeHeaders};
use crate::request::conditions::{Conditions, quoted, strong_tags};
use crate::request::headers;
use crate::request::range::{Selection, select};
use crate::request::url::{ENCODED, Params, TreePath, read_level};
use axum::Json;
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use dfs_client::types::{DfsPath, ETag, FileVersion, Kind, ReadLevel};
use dfs_client::{Error, Input, NoProgress, Object, Op, Overwrite, PutOptions, Reason, Removal};
use dfs_json::values::{parse_mode, parse_version};
use dfs_json::{ChangedJson, PutJson, base_name};
use futures::{StreamExt, TryStreamExt, stream};
use http::header::{
    ACCEPT_RANGES, CONTENT_DISPOSITION, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, ETAG,
};
use http::{HeaderMap, StatusCode, Uri};
use percent_encoding::utf8_percent_encode;
use serde::Deserialize;
use std::ops::Range;
use utoipa::openapi::RefOr;
use utoipa::openapi::schema::{KnownFormat, ObjectBuilder, Schema, SchemaFormat, Type};
use utoipa::{IntoParams, PartialSchema, ToSchema};

/// The type of all content, whatever its name or attributes say. A script that turns a response
/// into a `blob:` URL keeps only this header, so the others would not keep HTML from running.
const CONTENT_MEDIA_TYPE: &str = "application/octet-stream";

/// The schema of content.
pub(super) struct Binary;

impl ToSchema for Binary {}

impl PartialSchema for Binary {
    fn schema() -> RefOr<Schema> {
        let binary = Some(SchemaFormat::KnownFormat(KnownFormat::Binary));
        let string = ObjectBuilder::new().schema_type(Type::String);
        string.format(binary).into()
    }
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct GetQuery {
    /// Reads this version instead of the current one.
    #[param(value_type = Option<u64>, minimum = 1)]
    version: Option<String>,
    /// The consistency: `linearizable` (the default), `follower`, `bounded:DURATION` or `stale`.
    read: Option<String>,
}

/// Read a file
///
/// All bytes are of one version. A failure after the first bytes closes the connection.
#[utoipa::path(
    get, path = "/v1/files/{path}", tag = "files",
    params(
        GetQuery, Conditions,
        ("Range" = Option<String>, Header, nullable = false,
            description = "One range of bytes, such as `bytes=0-99`."),
        ("If-Range" = Option<String>, Header, nullable = false,
            description = "Ignores the range unless the file has this ETag."),
    ),
    responses(
        (status = 200, description = "The content.", body = Binary,
            content_type = "application/octet-stream", headers(("ETag" = String))),
        (status = 206, description = "The range.", body = Binary,
            content_type = "application/octet-stream",
            headers(("ETag" = String), ("Content-Range" = String))),
        (status = 304, description = "The file has an ETag of `If-None-Match`."),
    ),
)]
pub(super) async fn get_file(
    caller: Caller,
    TreePath(path): TreePath,
    Params(query): Params<GetQuery>,
    conditions: Conditions,
    headers: HeaderMap,
) -> Reply {
    let object = open(&caller, &path, query).await?;
    read_response(&path, object, &conditions, &headers).await
}

/// Responds to a read with the content, or with the range that the request selects.
pub(super) async fn read_response(
    path: &DfsPath,
    object: Object,
    conditions: &Conditions,
    headers: &HeaderMap,
) -> Reply {
    let etag = object.file().etag();
    let size = object.file().size;
    if conditions.is_not_modified(path, etag)? {
        return Ok(not_modified(etag));
    }
    let range = match selection(headers, etag, size)? {
        Selection::All => None,
        Selection::Part(range) => Some(range),
        Selection::Unsatisfiable => return Ok(unsatisfiable(path, size)),
    };
    let mut rest = object.read(range.clone().unwrap_or(0..size))?;
    // Until the first bytes are here, a failure can still get its own status.
    let first = rest.try_next().await?;
    let rest = match first {
        Some(_) => rest,
        None => stream::empty().boxed(),
    };
    let rest = rest.inspect_err(|error| {
        tracing::warn!(error = ?error.to_string(), "an HTTP download was cut off");
    });
    let body = Body::from_stream(stream::iter(first.map(Ok)).chain(rest));
    Ok(content_response(path, &object, range, body))
}

/// Get the size and ETag of a file
#[utoipa::path(
    head, path = "/v1/files/{path}", tag = "files",
    params(GetQuery, Conditions),
    responses(
        (status = 200, description = "The headers of a read.", headers(("ETag" = String))),
        (status = 304, description = "The file has an ETag of `If-None-Match`."),
    ),
)]
pub(super) async fn head_file(
    caller: Caller,
    TreePath(path): TreePath,
    Params(query): Params<GetQuery>,
    conditions: Conditions,
) -> Reply {
    let object = open(&caller, &path, query).await?;
    let etag = object.file().etag();
    Ok(if conditions.is_not_modified(&path, etag)? {
        not_modified(etag)
    } else {
        content_response(&path, &object, None, Body::empty())
    })
}

async fn open(caller: &Caller, path: &DfsPath, query: GetQuery) -> Reply<Object> {
    let version = query.version.as_deref().map(parse_version).transpose()?;
    let level = read_level(query.read.as_deref())?;
    open_version(caller, path, version, level).await
}

/// Opens a version (`None`: the current one) of a regular file.
pub(super) async fn open_version(
    caller: &Caller,
    path: &DfsPath,
    version: Option<FileVersion>,
    level: ReadLevel,
) -> Reply<Object> {
    let object = caller.client().objects().open(path, version, level).await?;
    match object.file().kind() {
        Kind::File => Ok(object),
        kind => {
            let error = Reason::NotRegularFile { kind }.at(path);
            Err(error.hint("GET /v1/entries/PATH describes it").into())
        }
    }
}

fn selection(request: &HeaderMap, etag: ETag, size: u64) -> Reply<Selection> {
    let is_current = |list: String| strong_tags(&list).any(|tag| ETag::parse(tag) == Some(etag));
    let applies = headers::text(request, "If-Range")?.is_none_or(is_current);
    let range = headers::text(request, "Range")?.filter(|_| applies);
    Ok(range.map_or(Selection::All, |range| select(&range, size)))
}

fn content_response(
    path: &DfsPath,
    object: &Object,
    range: Option<Range<u64>>,
    body: Body,
) -> Response {
    let etag = object.file().etag();
    let size = object.file().size;
    let name = utf8_percent_encode(base_name(path), ENCODED);
    let length = range.as_ref().map_or(size, |range| range.end - range.start);
    let headers = [
        (CONTENT_TYPE, CONTENT_MEDIA_TYPE.to_owned()),
        (
            CONTENT_DISPOSITION,
            format!("attachment; filename*=UTF-8''{name}"),
        ),
        (CONTENT_LENGTH, length.to_string()),
        (ACCEPT_RANGES, "bytes".to_owned()),
    ];
    let response = (headers, [(ETAG, quoted(etag))], body).into_response();
    let Some(Range { start, end }) = range else {
        return response;
    };
    let range = [(CONTENT_RANGE, format!("bytes {start}-{}/{size}", end - 1))];
    (StatusCode::PARTIAL_CONTENT, range, response).into_response()
}

fn not_modified(etag: ETag) -> Response {
    (StatusCode::NOT_MODIFIED, [(ETAG, quoted(etag))]).into_response()
}

fn unsatisfiable(path: &DfsPath, size: u64) -> Response {
    let error = Error::usage(format!("the range has none of the file's {size} bytes")).at(path);
    let error = error.hint("ask for bytes below its size");
    let problem = Problem::new(StatusCode::RANGE_NOT_SATISFIABLE, error);
    ([(CONTENT_RANGE, format!("bytes */{size}"))], problem).into_response()
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct PutQuery {
    /// The permission bits in octal. Default: 644, or those of the replaced version.
    mode: Option<String>,
}

/// Write a file
///
/// The version appears atomically, once the body has ended. Replacing a file needs `If-Match`;
/// without any condition, an existing file gives 428. The directory must exist.
#[utoipa::path(
    put, path = "/v1/files/{path}", tag = "files",
    params(PutQuery, Conditions, ChangeHeaders),
    request_body(content = Binary, content_type = "application/octet-stream"),
    responses(
        (status = 200, description = "The file has a new version.", body = PutJson,
            headers(("ETag" = String))),
        (status = 201, description = "The file was created.", body = PutJson,
            headers(("ETag" = String))),
    ),
)]
pub(super) async fn put_file(
    caller: Caller,
    TreePath(path): TreePath,
    Params(query): Params<PutQuery>,
    conditions: Conditions,
    mut change: ChangeHeaders,
    url: Uri,
    mut content: Content,
) -> Reply {
    if url.path().ends_with('/') {
        let error = Error::usage("the URL of a file cannot end in `/`").at(&path);
        return Err(error.hint("add the name of the file").into());
    }
    let client = caller.changing(&mut change, [&path])?;
    let options = PutOptions {
        overwrite: conditions.for_write(&path)?,
        mode: query.mode.as_deref().map(parse_mode).transpose()?,
        op: change.ids,
        ..PutOptions::default()
    };
    let size = content.size;
    let body = Input::Body(Box::pin(&mut content), size);
    let written = client.files().put(body, &path, &options, &NoProgress).await;
    let file = written.map_err(|error| content.explain(conditions.write_problem(error)))?;
    let status = match options.overwrite {
        Overwrite::IfAbsent => StatusCode::CREATED,
        Overwrite::IfMatch(_) | Overwrite::Current | Overwrite::Supersede => StatusCode::OK,
    };
    let etag = [(ETAG, quoted(file.etag))];
    Ok((status, etag, Json(PutJson::new(&file))).into_response())
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct DeleteQuery {
    /// Erases the file with its old versions, so that it cannot be undeleted.
    #[serde(default)]
    purge: bool,
}

/// Remove a file or link
#[utoipa::path(
    delete, path = "/v1/files/{path}", tag = "files",
    params(
        DeleteQuery, ChangeHeaders,
        ("If-Match" = Option<String>, Header, nullable = false,
            description = "Fails with 412 unless the file has this ETag."),
    ),
    responses((status = 200, description = "The file was removed.", body = ChangedJson)),
)]
pub(super) async fn delete_file(
    caller: Caller,
    TreePath(path): TreePath,
    Params(query): Params<DeleteQuery>,
    conditions: Conditions,
    mut change: ChangeHeaders,
    _: NoBody,
) -> Reply {
    let op = Op::Remove {
        path: path.clone(),
        what: Removal::File,
        precondition: conditions.for_removal(&path)?,
        purge: query.purge,
        posix: None,
    };
    let client = caller.changing(&mut change, [&path])?;
    let removed = client.fs().change(op, &change.ids).await?;
    Ok(Json(ChangedJson::new(&path, &removed.done, &removed.op_id)).into_response())
}
