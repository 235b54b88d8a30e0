//! `/v1/tokens`: as `dfs token`, but it creates tokens only for ordinary users.

use crate::problem::Reply;
use crate::request::body::{Content, JsonBody, NoBody};
use crate::request::caller::Caller;
use crate::request::conditions::NoChangeHeaders;
use crate::request::url::{Named, NoQuery, Params};
use axum::Json;
use axum::extract::State;
use axum::response::IntoResponse;
use dfs_client::admin::{self, TokenRole};
use dfs_gateway_server::Gateway;
use dfs_json::Time;
use dfs_json::admin::{ListedTokenJson, TokenJson, parse_token_id};
use dfs_json::values::parse_ms;
use http::StatusCode;
use serde::Deserialize;
use utoipa::ToSchema;

/// List the tokens that have not expired
#[utoipa::path(
    get, path = "/v1/tokens", tag = "administration",
    responses((status = 200, description = "The tokens, without secrets.", body = Vec<ListedTokenJson>)),
)]
pub(super) async fn list_tokens(
    caller: Caller,
    State(gateway): State<Gateway>,
    _: Params<NoQuery>,
) -> Reply {
    let tokens = caller.client().admin().call(admin::Tokens).await?;
    let now = gateway.env().clock.wall();
    let rows = tokens
        .iter()
        .map(|it| ListedTokenJson::new(it, now, Time::exact));
    Ok(Json(Vec::from_iter(rows)).into_response())
}

/// A login token to create.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = NewToken)]
pub(super) struct NewTokenJson {
    user: String,
    /// How long the token is valid, at most `30d`. Default: `1h`.
    ttl: Option<String>,
}

/// Create a token for one `dfs login`
///
/// The user must exist and be no administrator, and the setting `http_enrollment` must be `yes`.
#[utoipa::path(
    post, path = "/v1/tokens", tag = "administration",
    request_body = NewTokenJson,
    responses((status = 201, description = "The token, which is not shown again.", body = TokenJson)),
)]
pub(super) async fn create_token(
    caller: Caller,
    _: (Params<NoQuery>, NoChangeHeaders),
    content: Content,
) -> Reply {
    let body = JsonBody::<NewTokenJson>::read(content, &caller.key).await?;
    let request = admin::CreateToken {
        role: TokenRole::User {
            name: body.value.user,
            group: None,
            admin: false,
        },
        ttl_ms: parse_ms(body.value.ttl.as_deref().unwrap_or("1h"))?,
    };
    let (token, addresses) = caller.client().admin().call(request).await?;
    let document = TokenJson::new(&token, &addresses, false)?;
    Ok((StatusCode::CREATED, Json(document)).into_response())
}

/// Remove a token
///
/// A node or user that has used it stays.
#[utoipa::path(
    delete, path = "/v1/tokens/{id}", tag = "administration",
    params(("id" = String, Path, description = "The id of the token.")),
    responses((status = 204, description = "The token was removed.")),
)]
pub(super) async fn remove_token(
    caller: Caller,
    Named(id): Named,
    _: (Params<NoQuery>, NoChangeHeaders, NoBody),
) -> Reply {
    let cluster = caller.client().admin();
    let token = cluster.token(parse_token_id(&id)?).await?;
    cluster.call(admin::RemoveToken(token.id)).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}
