//! The health probes of MinIO, which its Compose files, Helm charts and `mc ready` request.

use dfs_gateway_server::Gateway;
use http::{Method, Request};
use s3s::path::S3Path;
use s3s::{HttpResponse, S3Result};

use crate::error::{by_code, not_implemented};
use crate::guard::Domains;

/// What a probe asks.
#[derive(Clone, Copy)]
pub(crate) enum Probe {
    /// The process runs, like `/healthz`.
    Live,
    /// The node can serve requests, like `/readyz`.
    Ready,
    /// The node could stop without a loss of quorum.
    Maintenance,
}

impl Probe {
    /// Returns the probe that a request without a signature is, if any. One with a signature is for an
    /// object of the bucket `minio`.
    pub(crate) fn of<B>(request: &Request<B>, domains: &Domains) -> Option<Probe> {
        let probe = match request.uri().path().strip_prefix("/minio/health/")? {
            "live" => Probe::Live,
            "ready" | "cluster" | "cluster/read" => Probe::Ready,
            _ => return None,
        };
        // With a bucket in the host name, the whole path is a key.
        let is_path_style = matches!(domains.path_of(request)?, S3Path::Object { key, .. } if key.starts_with("health/"));
        let query = request.uri().query().unwrap_or_default();
        let is_maintenance = query.split('&').any(|pair| pair == "maintenance=true");
        let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
        (is_path_style && is_read).then_some(if is_maintenance {
            Probe::Maintenance
        } else {
            probe
        })
    }

    /// Responds with 200 and no body, or fails.
    pub(crate) fn respond(self, gateway: &Gateway) -> S3Result<HttpResponse> {
        match self {
            Probe::Live => {}
            Probe::Ready => gateway.ensure_ready().map_err(|error| by_code(&error))?,
            Probe::Maintenance => {
                return Err(not_implemented("this probe (run `dfs node ok-to-stop`)"));
            }
        }
        Ok(HttpResponse::default())
    }
}
