//! Generates the OpenAPI document from the routes, and adds what all operations have in common.

use crate::problem::PROBLEM_JSON;
use crate::routes;
use dfs_json::{EventJson, ProblemJson};
use serde_json::{Value, json};
use utoipa::OpenApi;
use utoipa_axum::router::OpenApiRouter;

/// The schemas that no route names.
#[derive(OpenApi)]
#[openapi(components(schemas(ProblemJson, EventJson)))]
struct Unreferenced;

/// Returns the document as indented JSON.
pub(crate) fn document() -> String {
    let router = OpenApiRouter::with_openapi(Unreferenced::openapi());
    let router = routes::all()
        .into_iter()
        .fold(router, OpenApiRouter::routes);
    let mut document = json!(router.into_openapi());
    document["info"] = json!({
        "title": "dfs",
        "version": "1",
        "description": "The HTTP API of dfs, a strongly consistent distributed file system.",
    });
    document["components"]["securitySchemes"] = json!({
        "access_key": {
            "type": "http",
            "scheme": "bearer",
            "description": "`ACCESS_KEY:SECRET_KEY`, from `dfs key create`.",
        },
    });
    for (template, item) in fields(&mut document["paths"]) {
        for (_, operation) in fields(item) {
            complete(template, operation);
        }
    }
    format!("{document:#}\n")
}

fn fields(object: &mut Value) -> impl Iterator<Item = (&String, &mut Value)> {
    object.as_object_mut().into_iter().flatten()
}

fn complete(template: &str, operation: &mut Value) {
    operation["responses"]["default"] = json!({
        "description": "The request has failed.",
        "content": {PROBLEM_JSON: {"schema": {"$ref": "#/components/schemas/Problem"}}},
    });
    let is_open = ["/healthz", "/readyz", "/v1/download/{path}"].contains(&template);
    if !is_open && !template.starts_with("/v1/sso") {
        operation["security"] = json!([{"access_key": []}]);
    }
    if template.ends_with("{path}") {
        let path = json!({
            "name": "path",
            "in": "path",
            "required": true,
            "description": "A path in the tree. Its slashes may be percent-encoded, and the first \
                one may be left out.",
            "schema": {"type": "string"},
        });
        let others = operation["parameters"].as_array().into_iter().flatten();
        let all: Value = std::iter::once(path).chain(others.cloned()).collect();
        operation["parameters"] = all;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reference_has_the_present_document() {
        let path = "../../../docs/reference/openapi.json";
        let document = document();
        if std::env::var_os("DFS_BLESS").is_some() {
            std::fs::write(path, &document).unwrap();
        }
        let is_current = std::fs::read_to_string(path).is_ok_and(|copy| copy == document);
        assert!(is_current, "run DFS_BLESS=1 cargo test -p dfs-gateway-http");
    }

    #[test]
    fn every_reference_leads_to_a_schema() {
        let text = document();
        let document: Value = serde_json::from_str(&text).unwrap();
        let references = Vec::from_iter(text.split("\"$ref\": \"#").skip(1));
        assert!(!references.is_empty());
        for rest in references {
            let (pointer, _) = rest.split_once('"').unwrap();
            assert!(document.pointer(pointer).is_some(), "{pointer}");
        }
    }
}
