//! Serves the web console: static files that call the HTTP API like any other client. They need no
//! key, and contain nothing about the cluster. docs/design/interfaces/console.md explains the design.
//!
//! - `files`: the table of the files in `assets/`, which are compiled into the binary

mod files;

use crate::request::conditions::{quoted, weak_tags};
use crate::request::headers;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Router};
use dfs_gateway_server::Gateway;
use http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, ETAG, HeaderName, REFERRER_POLICY,
    X_CONTENT_TYPE_OPTIONS,
};
use http::{HeaderMap, StatusCode};

/// The file that is served at `/`. All others are below `/console/`.
const PAGE: &str = "index.html";

/// The page holds an access key. It runs only its own files, sends requests only to its own node,
/// cannot be framed, and cannot turn a string into markup. Previews of pictures are `data:` URLs.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
    img-src 'self' data:; connect-src 'self'; base-uri 'none'; form-action 'none'; \
    frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

/// A browser revalidates each file, so an upgraded node never runs a part of the old console.
const HEADERS: [(HeaderName, &str); 4] = [
    (CONTENT_SECURITY_POLICY, POLICY),
    (CACHE_CONTROL, "no-cache"),
    (REFERRER_POLICY, "no-referrer"),
    (X_CONTENT_TYPE_OPTIONS, "nosniff"),
];

/// Marks the response with a file of the console, the only kind that is not sandboxed.
#[derive(Clone)]
pub(crate) struct OwnFile;

/// Returns one route for each file.
pub(crate) fn router() -> Router<Gateway> {
    let mut router = Router::new();
    for &(name, content) in files::ALL {
        let url = match name {
            PAGE => "/".to_owned(),
            _ => format!("/console/{name}"),
        };
        let hash = blake3::hash(content.as_bytes());
        let serve = move |request: HeaderMap| {
            std::future::ready(respond(name, content, &hash.to_hex(), &request))
        };
        router = router.route(&url, get(serve));
    }
    router
}

fn respond(name: &str, content: &'static str, etag: &str, request: &HeaderMap) -> Response {
    let known = headers::text(request, "If-None-Match").ok().flatten();
    let is_current = known.is_some_and(|list| weak_tags(&list).any(|tag| tag == etag));
    let common = (HEADERS, [(ETAG, quoted(etag))], Extension(OwnFile));
    if is_current {
        (StatusCode::NOT_MODIFIED, common).into_response()
    } else {
        (common, [(CONTENT_TYPE, media_type(name))], content).into_response()
    }
}

fn media_type(name: &str) -> &'static str {
    match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/plain; charset=utf-8",
    }
}
