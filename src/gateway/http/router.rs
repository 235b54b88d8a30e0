//! Joins the routes into one handler, and adds the headers that every response of the API has.

use crate::console;
use crate::openapi;
use crate::operation;
use crate::problem::Problem;
use crate::routes;
use axum::Router;
use axum::response::Response;
use axum::routing::get;
use bytes::Bytes;
use dfs_client::Error;
use dfs_gateway_server::{Gateway, Handler, RequestBody, RequestId};
use futures::FutureExt;
use http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HeaderName, X_CONTENT_TYPE_OPTIONS,
};
use http::{HeaderValue, Method, Request, StatusCode};
use tower::ServiceExt;

/// Content, names and errors all carry what users wrote. These headers keep a browser from running
/// any of it in this origin, and caches from keeping it.
const HEADERS: [(HeaderName, &str); 3] = [
    (
        CONTENT_SECURITY_POLICY,
        "sandbox; default-src 'none'; frame-ancestors 'none'",
    ),
    (X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (CACHE_CONTROL, "no-store"),
];

/// Returns the handler of the HTTP API.
pub fn handler(gateway: Gateway) -> Handler {
    let router = router().with_state::<()>(gateway);
    Handler::new(move |request: Request<RequestBody>| {
        let id = RequestId::of(&request).header_value();
        let responding = router.clone().oneshot(request);
        responding.map(|Ok(mut response)| {
            response.headers_mut().insert("x-request-id", id);
            with_headers(response)
        })
    })
}

fn router() -> Router<Gateway> {
    let mut router = Router::new();
    for (_, paths, methods) in routes::all() {
        for template in paths.paths.keys() {
            router = match template.strip_suffix("/{path}") {
                // OpenAPI has no parameter that spans segments, and axum's cannot be empty.
                Some(prefix) => router
                    .route(&format!("{prefix}/{{*path}}"), methods.clone())
                    .route(&format!("{prefix}/"), methods.clone())
                    .route(prefix, methods.clone()),
                None => router.route(template, methods.clone()),
            };
        }
    }
    let document = Bytes::from(openapi::document());
    let document = ([(CONTENT_TYPE, "application/json")], document);
    router
        .route("/openapi.json", get(|| std::future::ready(document)))
        .route_layer(axum::middleware::map_response(operation::label))
        .merge(console::router())
        .method_not_allowed_fallback(unknown_method)
        .fallback(unknown_url)
}

fn with_headers(mut response: Response) -> Response {
    if response.extensions().get::<console::OwnFile>().is_some() {
        return response;
    }
    for (name, value) in HEADERS {
        (response.headers_mut()).insert(name, HeaderValue::from_static(value));
    }
    response
}

/// Has the code `usage`, so that no client takes a mistyped URL for a missing file.
async fn unknown_url() -> Problem {
    let error = Error::usage("the API has no such URL").hint("GET /openapi.json lists them");
    Problem::new(StatusCode::NOT_FOUND, error)
}

async fn unknown_method(method: Method) -> Problem {
    let error = Error::usage(format!("this URL does not support {method}"));
    let error = error.hint("use a method that the Allow header names");
    Problem::new(StatusCode::METHOD_NOT_ALLOWED, error)
}

#[cfg(test)]
mod tests {
    #[test]
    fn no_two_routes_overlap() {
        // axum panics if they do.
        assert!(super::router().has_routes());
    }
}
