//! The part of AWS's Security Token Service that issues temporary credentials, and the endpoint for the
//! credentials of containers. The node decides; docs/design/security/sessions.md explains the design.

use std::collections::BTreeMap;
use std::sync::Arc;

use dfs_client::access::SessionPolicy;
use dfs_client::sign_in::{NewSession, SessionCredentials, SignInRequest, SignInResponse};
use dfs_client::types::{DfsPath, SecretKey};
use dfs_client::{Code, Error, admin};
use dfs_gateway_server::{Key as AccessKey, Peer};
use http::header::{AUTHORIZATION, CACHE_CONTROL, CONTENT_LENGTH, CONTENT_TYPE, TRANSFER_ENCODING};
use http::request::Parts;
use http::{HeaderValue, StatusCode};
use s3s::{Body, HttpResponse, S3Error, S3Request, S3Result, s3_error};
use serde_json::json;

use crate::context::Shared;
use crate::error::{by_code, custom, not_implemented};
use crate::events::whole_seconds;

/// The path for `AWS_CONTAINER_CREDENTIALS_FULL_URI`. No bucket can have this name.
pub(crate) const CONTAINER_PATH: &str = "/_dfs/credentials";
/// The longest form: a web token of 20,000 bytes and an escaped policy.
const FORM_BYTES_MAX: usize = 64 << 10;
const NAMESPACE: &str = "https://sts.amazonaws.com/doc/2011-06-15/";

/// The parameters of a request that have not been used yet.
pub(crate) struct Parameters(BTreeMap<String, String>);

impl Parameters {
    /// Clients put them into the query or the body.
    pub(crate) fn parse(query: &str, body: &[u8]) -> S3Result<Parameters> {
        let mut all = BTreeMap::new();
        for (name, value) in
            form_urlencoded::parse(query.as_bytes()).chain(form_urlencoded::parse(body))
        {
            if all.insert(name.into_owned(), value.into_owned()).is_some() {
                return Err(invalid("a parameter occurs twice"));
            }
        }
        Ok(Parameters(all))
    }

    /// Takes those that describe a session, and fails if any other is left.
    pub(crate) fn into_session(mut self, directory: &DfsPath) -> S3Result<NewSession> {
        let seconds = self.take("DurationSeconds").map(|it| it.parse::<u32>());
        let seconds = seconds
            .transpose()
            .map_err(|_| invalid("DurationSeconds is no number of seconds"))?;
        let policy = self
            .take("Policy")
            .map(|it| SessionPolicy::parse(&it, directory));
        let policy = policy.transpose().map_err(|error| {
            custom(
                "MalformedPolicyDocument",
                StatusCode::BAD_REQUEST,
                error.to_string(),
            )
        })?;
        // There are no roles, but most clients insist on naming one.
        self.take("RoleArn");
        self.take("RoleSessionName");
        self.finish()?;
        Ok(NewSession {
            duration_ms: seconds.map(|it| u64::from(it) * 1_000),
            policy,
        })
    }

    fn take(&mut self, name: &str) -> Option<String> {
        self.0.remove(name)
    }

    /// Such as `PolicyArns` and `TokenCode` would restrict the session, so they must not be ignored. The
    /// SDK for JavaScript and that for Go send an empty list as an empty value. A body that is no form
    /// also looks like an empty value, but has no such name.
    fn finish(mut self) -> S3Result<()> {
        self.take("Version");
        let is_list = |name: &str| name.bytes().all(|it| it.is_ascii_alphanumeric());
        let mut left = self.0.iter();
        match left.find(|(name, value)| !value.is_empty() || !is_list(name)) {
            Some((name, _)) => Err(not_implemented(format_args!(
                "the parameter {name:.40} of STS"
            ))),
            None => Ok(()),
        }
    }
}

/// Serves a request of STS, and returns its action and the XML of its response. `key` has signed its
/// headers.
pub(crate) async fn serve(
    shared: &Shared,
    key: Option<Arc<AccessKey>>,
    peer: &Peer,
    id: &str,
    request: &mut S3Request<Body>,
) -> S3Result<(String, String)> {
    let body = request.input.store_all_limited(FORM_BYTES_MAX).await;
    let body = body
        .map_err(|_| invalid("the body is incomplete or too long, or contradicts its signature"))?;
    let mut parameters = Parameters::parse(request.uri.query().unwrap_or_default(), &body)?;
    let action = parameters.take("Action").unwrap_or_default();
    let signer = || {
        key.as_deref().ok_or_else(|| {
            s3_error!(
                AccessDenied,
                "{action} needs a signature of version 4 in its headers"
            )
        })
    };
    let result = match action.as_str() {
        "GetCallerIdentity" => {
            parameters.finish()?;
            let caller = signer()?.caller();
            let uid = caller.uid.0;
            let user = &caller.user;
            format!(
                "<Arn>arn:aws:iam::{uid:012}:user/{user}</Arn><UserId>{uid}</UserId><Account>{uid:012}</Account>"
            )
        }
        "AssumeRole" => {
            let new = parameters.into_session(&shared.directory)?;
            credentials_xml(&of_key(signer()?, peer, new).await?)
        }
        "AssumeRoleWithWebIdentity" => {
            let token = parameters.take("WebIdentityToken").unwrap_or_default();
            let new = parameters.into_session(&shared.directory)?;
            credentials_xml(&of_web_token(shared, peer, &token, new).await?)
        }
        _ => {
            let why = "the actions are AssumeRole, AssumeRoleWithWebIdentity and GetCallerIdentity";
            return Err(custom("InvalidAction", StatusCode::BAD_REQUEST, why));
        }
    };
    let xml = format!(
        "<{action}Response xmlns=\"{NAMESPACE}\"><{action}Result>{result}</{action}Result>\
         <ResponseMetadata><RequestId>{id}</RequestId></ResponseMetadata></{action}Response>"
    );
    Ok((action, xml))
}

/// Gives an error of S3 the form that STS has. Clients would show it as "Unknown".
pub(crate) fn wrap_error(response: &mut HttpResponse) {
    let xml = response.body().bytes().unwrap_or_default();
    let xml = String::from_utf8_lossy(&xml);
    if let Some(start) = xml
        .find("<Error>")
        .filter(|_| !response.status().is_success())
    {
        *response.body_mut() = format!(
            "<ErrorResponse xmlns=\"{NAMESPACE}\">{}</ErrorResponse>",
            &xml[start..]
        )
        .into();
    }
}

/// Serves [`CONTAINER_PATH`]. The header `Authorization` has a web token, or `ACCESS_KEY:SECRET_KEY`.
pub(crate) async fn serve_container(shared: &Shared, head: &Parts) -> HttpResponse {
    let (status, json) = match container_session(shared, head).await {
        Ok(session) => (
            StatusCode::OK,
            json!({
                "AccessKeyId": session.id,
                "SecretAccessKey": session.secret.expose(),
                "Token": session.token.expose(),
                "Expiration": expiration(&session),
            }),
        ),
        Err(error) => (
            error.status_code().unwrap_or(StatusCode::BAD_REQUEST),
            json!({"Code": error.code().as_str(), "Message": error.message()}),
        ),
    };
    let mut response = HttpResponse::new(json.to_string().into());
    *response.status_mut() = status;
    let headers = [
        (CONTENT_TYPE, "application/json"),
        (CACHE_CONTROL, "no-store"),
    ];
    (response.headers_mut())
        .extend(headers.map(|(name, value)| (name, HeaderValue::from_static(value))));
    response
}

async fn container_session(shared: &Shared, head: &Parts) -> S3Result<SessionCredentials> {
    let peer = head
        .extensions
        .get::<Peer>()
        .expect("the listener adds it to every request");
    let has_length = (head.headers.get(CONTENT_LENGTH)).is_some_and(|length| length != "0");
    if has_length || head.headers.contains_key(TRANSFER_ENCODING) {
        return Err(invalid(
            "this request takes no body; put its parameters into the query",
        ));
    }
    let new = Parameters::parse(head.uri.query().unwrap_or_default(), &[])?
        .into_session(&shared.directory)?;
    let header = head
        .headers
        .get(AUTHORIZATION)
        .and_then(|it| it.to_str().ok());
    let token = header.ok_or_else(|| {
        s3_error!(
            AccessDenied,
            "set AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE to a file with a web token"
        )
    })?;
    let token = token.strip_prefix("Bearer ").unwrap_or(token);
    let Some((id, secret)) = token.split_once(':') else {
        return of_web_token(shared, peer, token, new).await;
    };
    let key = shared
        .gateway
        .authenticate(id, secret)
        .await
        .map_err(|error| {
            if error.code == Code::Denied {
                shared.gateway.node().audit_rejection(id, peer.remote);
            }
            by_code(&error)
        })?;
    of_key(&key, peer, new).await
}

async fn of_key(key: &AccessKey, peer: &Peer, new: NewSession) -> S3Result<SessionCredentials> {
    let created = key
        .client(peer)
        .admin()
        .call(admin::CreateSession(new))
        .await;
    created.map_err(|error| error_of(&error))
}

async fn of_web_token(
    shared: &Shared,
    peer: &Peer,
    token: &str,
    new: NewSession,
) -> S3Result<SessionCredentials> {
    let request = SignInRequest::WebToken(SecretKey::new(token.trim()), new);
    match shared.gateway.node().sign_in(request, peer.remote).await {
        Ok(SignInResponse::Session(session)) => Ok(session),
        Ok(_) => Err(s3_error!(InternalError, "the node has issued no session")),
        Err(error) => Err(error_of(&error)),
    }
}

/// No value needs escaping: names of users are as plain as the credentials.
fn credentials_xml(session: &SessionCredentials) -> String {
    let SessionCredentials { id, user, .. } = session;
    format!(
        "<Credentials><AccessKeyId>{id}</AccessKeyId><SecretAccessKey>{}</SecretAccessKey>\
         <SessionToken>{}</SessionToken><Expiration>{}</Expiration></Credentials>\
         <AssumedRoleUser><AssumedRoleId>{id}</AssumedRoleId><Arn>arn:aws:iam:::user/{user}</Arn></AssumedRoleUser>",
        session.secret.expose(),
        session.token.expose(),
        expiration(session),
    )
}

/// minio-py refuses a fraction, and `+00:00`.
fn expiration(session: &SessionCredentials) -> String {
    whole_seconds(session.expires.0 / 1_000) + "Z"
}

fn error_of(error: &Error) -> S3Error {
    match error.code {
        Code::Usage => invalid(&error.to_string()),
        _ => by_code(error),
    }
}

fn invalid(why: &str) -> S3Error {
    custom("ValidationError", StatusCode::BAD_REQUEST, why)
}
