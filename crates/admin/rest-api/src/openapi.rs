//! Generates the OpenAPI document from the routes.

use crate::caller::Needs;
use crate::error::{ErrorResponse, STATUSES};
use crate::route::Route;
use crate::{Lane, PREFIX, routes};
use http_server::{BINARY, JSON};
use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, SchemaGenerator};
use serde_json::{Map, Value, json};

const INTRODUCTION: &str = "Manages the volumes, snapshots, attachments, backups, mirrors and iSCSI targets of a pstorage cluster. Sizes \
    are in bytes. Later releases may add routes, optional inputs and fields of responses. Every request may be repeated after a \
    failure, unless its description has a warning. If the first attempt has deleted or renamed an object, the next does not \
    find it.";

/// Collects the description of one route.
pub struct Description<'a> {
    requests: &'a mut SchemaGenerator,
    responses: &'a mut SchemaGenerator,
    parameters: Vec<Value>,
    operation: Value,
}

fn binary_content() -> Value {
    json!({ BINARY: { "schema": { "type": "string", "format": "binary" } } })
}

impl Description<'_> {
    /// Each field of `T` is a parameter.
    pub fn add_parameters<T: JsonSchema>(&mut self, place: &str) {
        let fields = T::json_schema(self.requests).to_value();
        for (name, schema) in fields["properties"].as_object().into_iter().flatten() {
            let mut schema = schema.clone();
            // A parameter can be absent, but not null.
            if schema["type"].is_array() {
                schema["type"] = schema["type"][0].take();
            }
            let is_required = fields["required"].as_array().is_some_and(|all| all.contains(&json!(name)));
            let mut parameter = json!({ "name": name, "in": place, "required": is_required });
            if let Some(text) = schema.as_object_mut().and_then(|schema| schema.remove("description")) {
                parameter["description"] = text;
            }
            parameter["schema"] = schema;
            self.parameters.push(parameter);
        }
    }

    pub fn add_header<T: JsonSchema>(&mut self, name: &str, text: &str) {
        let schema = T::json_schema(self.requests);
        self.parameters.push(json!({ "name": name, "in": "header", "description": text, "schema": schema }));
    }

    pub fn set_json_body<T: JsonSchema>(&mut self) {
        let (is_required, schema) =
            (T::json_schema(self.requests).get("required").is_some(), self.requests.subschema_for::<T>());
        self.operation["requestBody"] = json!({ "required": is_required, "content": { JSON: { "schema": schema } } });
    }

    pub fn set_binary_body(&mut self) {
        self.operation["requestBody"] = json!({ "required": true, "content": binary_content() });
    }

    pub fn add_empty_response(&mut self, status: u16, text: &str) -> &mut Value {
        let response = &mut self.operation["responses"][status.to_string()];
        response["description"] = json!(text);
        response
    }

    pub fn add_json_response<T: JsonSchema>(&mut self, status: u16, text: &str) {
        let schema = self.responses.subschema_for::<T>();
        self.add_empty_response(status, text)["content"] = json!({ JSON: { "schema": schema } });
    }

    pub fn add_binary_response(&mut self, status: u16, text: &str) {
        self.add_empty_response(status, text)["content"] = binary_content();
    }

    fn of(mut self, route: &Route) -> Value {
        (route.describe)(&mut self);
        let is_possible = |status: u16| match route.lane {
            Lane::Local => matches!(status, 400..=404 | 411 | 413 | 431 | 500),
            Lane::Query | Lane::Download => status != 507,
            Lane::Action | Lane::Upload => true,
        };
        for (status, _) in STATUSES.into_iter().filter(|(status, _)| is_possible(*status)) {
            self.operation["responses"][status.to_string()] =
                json!({ "$ref": format!("#/components/responses/Error{status}") });
        }
        let (summary, details) = route.text.split_once(". ").unwrap_or((route.text.trim_end_matches('.'), ""));
        // Generated clients take the values of the path in this order.
        self.parameters.sort_by_key(|p| route.path.find(&format!("{{{}}}", p["name"].as_str()?)).or(Some(usize::MAX)));
        let mut operation = self.operation;
        (operation["summary"], operation["operationId"]) = (json!(summary), json!(route.id));
        let (role, needs) = (route.role(), route.needs.describe());
        let access = match route.needs {
            Needs::Rights(_) => format!("This needs the role `{role}`. A scoped token needs {needs}."),
            Needs::NoScope | Needs::Administrator => format!("This needs the role `{role}`, and no scope."),
            Needs::OwnPassword => format!("This needs {needs}, with any role."),
        };
        operation["description"] = json!(format!("{details} {access}").trim_start());
        operation["x-role"] = json!(role);
        operation["parameters"] = json!(self.parameters);
        operation
    }
}

/// Joins the lines of comments, and replaces the formats of Rust's integers with one that OpenAPI defines.
fn normalise(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(normalise),
        Value::Object(object) => object.iter_mut().for_each(|(key, value)| match (key.as_str(), value) {
            ("description", Value::String(text)) => *text = text.replace('\n', " "),
            ("format", Value::String(format)) if format.contains("int") => *format = "int64".into(),
            (_, value) => normalise(value),
        }),
        _ => {}
    }
}

/// Returns the OpenAPI 3.1 document, as JSON.
pub fn document() -> String {
    let settings =
        SchemaSettings::draft2020_12().with(|settings| settings.definitions_path = "/components/schemas".into());
    let (mut requests, mut responses) = (settings.clone().into_generator(), settings.for_serialize().into_generator());
    let mut paths = json!({});
    for route in routes::ALL.iter() {
        let operation = json!({ "tags": [route.tag] });
        let description =
            Description { requests: &mut requests, responses: &mut responses, parameters: Vec::new(), operation };
        paths[format!("{PREFIX}{}", route.path)][route.method.to_lowercase()] = description.of(route);
    }
    let content = json!({ JSON: { "schema": responses.subschema_for::<ErrorResponse>() } });
    let errors =
        STATUSES.map(|(status, text)| (format!("Error{status}"), json!({ "description": text, "content": content })));
    // Only enumerations occur in both, where they are the same.
    let schemas = Map::from_iter(requests.take_definitions(true).into_iter().chain(responses.take_definitions(true)));
    let token = json!({ "type": "http", "scheme": "bearer", "description": "From `pstorage web token create`." });
    let mut document = json!({
        "openapi": "3.1.0",
        "info": { "title": "pstorage", "version": env!("CARGO_PKG_VERSION"), "description": INTRODUCTION },
        "security": [{ "token": [] }],
        "paths": paths,
        "components": { "schemas": schemas, "responses": Map::from_iter(errors), "securitySchemes": { "token": token } },
    });
    normalise(&mut document);
    format!("{document:#}\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn every_route_is_described_with_the_values_of_its_path() {
        let (text, mut ids) = (document(), BTreeSet::new());
        let document: Value = serde_json::from_str(&text).unwrap();
        for route in routes::ALL.iter() {
            let operation = &document["paths"][format!("{PREFIX}{}", route.path)][route.method.to_lowercase()];
            assert!(operation["operationId"] == route.id && ids.insert(route.id), "{}", route.id);
            let in_path = operation["parameters"].as_array().unwrap().iter().filter(|p| p["in"] == "path");
            let names = route.matches(route.path).unwrap().into_iter().map(|(name, _)| name);
            assert!(in_path.map(|p| p["name"].as_str().unwrap()).eq(names), "{}", route.id);
        }
        for reference in text.split("\"$ref\": \"#").skip(1).map(|rest| rest.split('"').next().unwrap()) {
            assert!(document.pointer(reference).is_some(), "{reference}");
        }
    }
}
