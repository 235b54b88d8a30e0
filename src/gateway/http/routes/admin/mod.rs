//! The administrative operations, one file for each resource. None checks who the caller is: the
//! node that executes the request does, and records the result in its audit log.

mod drains;
mod groups;
mod policies;
mod settings;
mod tokens;
mod users;

use dfs_gateway_server::Gateway;
use utoipa_axum::router::UtoipaMethodRouter;
use utoipa_axum::routes;

/// Returns each handler with its description.
pub(super) fn all() -> Vec<UtoipaMethodRouter<Gateway>> {
    vec![
        routes!(users::list_users),
        routes!(users::add_user),
        routes!(users::change_user),
        routes!(users::remove_user),
        routes!(groups::list_groups),
        routes!(groups::add_group),
        routes!(groups::remove_group),
        routes!(tokens::list_tokens),
        routes!(tokens::create_token),
        routes!(tokens::remove_token),
        routes!(policies::get_policy),
        routes!(policies::change_policy),
        routes!(settings::list_settings),
        routes!(settings::set_setting),
        routes!(settings::unset_setting),
        routes!(drains::get_drain),
        routes!(drains::start_drain),
        routes!(drains::cancel_drain),
    ]
}
