//! Generates the OpenAPI document from the table of operations.

use crate::error::{ErrorResponse, STATUSES};
use http_server::{BINARY, JSON};
use operations::{EXPECT_PARAMETER, ImpactId, KEY_HEADER, Lane, Needs, Operation, PREFIX, Part, Shape, Type, table};
use schemars::SchemaGenerator;
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value, json};

const INTRODUCTION: &str = "Manages a pstorage cluster. Sizes are in bytes. Later releases may add routes, optional inputs and \
    fields of responses. Every request may be repeated after a failure, unless its description has a warning. If the first \
    attempt has deleted or renamed an object, the next does not find it.";
const KEY_TEXT: &str =
    "Any unique text. Repeating the request with the same key and body returns what it has already made.";
const EXPECT_TEXT: &str = "The `expect` of this request's preview. The request then fails with `not-found` if the name has come \
    to stand for another object.";

/// Collects the description of one operation.
struct Description<'a> {
    requests: &'a mut SchemaGenerator,
    responses: &'a mut SchemaGenerator,
    parameters: Vec<Value>,
    operation: Value,
}

fn binary_content() -> Value {
    json!({ BINARY: { "schema": { "type": "string", "format": "binary" } } })
}

impl Description<'_> {
    /// Each field of the type is a parameter.
    fn add_parameters(&mut self, fields: Type, place: &str) {
        let fields = (fields.definition)(self.requests).to_value();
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

    fn add_optional_parameter(&mut self, name: &str, place: &str, value: Type, text: &str) {
        let schema = (value.definition)(self.requests);
        self.parameters.push(json!({ "name": name, "in": place, "description": text, "schema": schema }));
    }

    fn add_part(&mut self, part: Part) {
        match part {
            Part::Path(fields) => self.add_parameters(fields, "path"),
            Part::Query(fields) => self.add_parameters(fields, "query"),
            Part::IdempotencyKey(key) => self.add_optional_parameter(KEY_HEADER, "header", key, KEY_TEXT),
            Part::Body(body) => {
                let is_required = (body.definition)(self.requests).get("required").is_some();
                let content = json!({ JSON: { "schema": (body.reference)(self.requests) } });
                self.operation["requestBody"] = json!({ "required": is_required, "content": content });
            }
            Part::Data => self.operation["requestBody"] = json!({ "required": true, "content": binary_content() }),
            Part::Chunked => {}
        }
    }

    fn add_empty_response(&mut self, status: u16, text: &str) -> &mut Value {
        let response = &mut self.operation["responses"][status.to_string()];
        response["description"] = json!(text);
        response
    }

    fn add_json_response(&mut self, status: u16, body: Type, text: &str) {
        let schema = (body.reference)(self.responses);
        self.add_empty_response(status, text)["content"] = json!({ JSON: { "schema": schema } });
    }

    fn add_successes(&mut self, shape: Shape) {
        match shape {
            Shape::Nothing => _ = self.add_empty_response(204, "Done."),
            Shape::Json(body) => self.add_json_response(200, body, "Success."),
            Shape::Created(body) => {
                self.add_json_response(201, body, "Created.");
                self.add_json_response(200, body, "An earlier request has created it.");
            }
            Shape::Accepted(body) => {
                self.add_json_response(202, body, "Started. Poll the operation until it has ended.")
            }
            Shape::Download => {
                let text = "The data. After a failure, the connection ends without the last chunk.";
                self.add_empty_response(200, text)["content"] = binary_content();
            }
        }
    }

    fn add_failures(&mut self, route: &Operation) {
        let is_possible = |status: u16| match route.lane {
            Lane::Local => matches!(status, 400..=404 | 411 | 413 | 431 | 500),
            Lane::Query | Lane::Remote | Lane::Download => status != 507,
            Lane::Action | Lane::Upload | Lane::Part => true,
        };
        for (status, _) in STATUSES.into_iter().filter(|(status, _)| is_possible(*status)) {
            self.operation["responses"][status.to_string()] =
                json!({ "$ref": format!("#/components/responses/Error{status}") });
        }
    }

    fn of(mut self, route: &Operation) -> Value {
        for part in &route.parts {
            self.add_part(*part);
        }
        if route.is_destructive {
            self.add_optional_parameter(EXPECT_PARAMETER, "query", Type::of::<ImpactId>(), EXPECT_TEXT);
            self.operation["x-destructive"] = json!(true);
        }
        self.add_successes(route.shape);
        self.add_failures(route);
        // Generated clients take the values of the path in this order.
        self.parameters.sort_by_key(|p| route.path.find(&format!("{{{}}}", p["name"].as_str()?)).or(Some(usize::MAX)));
        let role = route.role();
        let needs = route.needs.describe();
        let access = match route.needs {
            Needs::Rights(_) => format!("This needs the role `{role}`. A scoped token needs {needs}."),
            Needs::NoScope | Needs::Administrator => format!("This needs the role `{role}`, and no scope."),
            Needs::OwnPassword => format!("This needs {needs}, with any role."),
        };
        let details = route.text.split_once(". ").map_or("", |(_, details)| details);
        let mut operation = self.operation;
        operation["summary"] = json!(route.summary());
        operation["operationId"] = json!(route.id);
        operation["description"] = json!(format!("{details} {access}").trim_start());
        operation["x-role"] = json!(role);
        operation["x-commands"] = json!(route.commands);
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
    for route in table::ALL.iter() {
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
        for route in table::ALL.iter() {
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
