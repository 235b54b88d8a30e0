//! Names the operation of a request for the metrics: its method and its route.

use axum::extract::MatchedPath;
use axum::response::Response;
use dfs_gateway_server::Operation;
use http::Method;

/// A client can invent any number of other methods, and each would get time series of its own.
const METHODS: [&str; 6] = ["GET", "HEAD", "PUT", "POST", "PATCH", "DELETE"];

/// Labels the response of a route, for example with `GET /v1/files`.
pub(crate) async fn label(method: Method, route: MatchedPath, mut response: Response) -> Response {
    if METHODS.contains(&method.as_str()) {
        let route = route.as_str().trim_end_matches("{*path}");
        let name = format!("{method} /{}", route.trim_matches('/'));
        response.extensions_mut().insert(Operation(name.into()));
    }
    response
}
