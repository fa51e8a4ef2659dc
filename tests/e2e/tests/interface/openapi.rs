//! Reduces the OpenAPI document to one line for each route, parameter and field.

use crate::observed::Observed;
use serde_json::Value;
use std::collections::BTreeSet;

/// Marks what a request must have. A later release may not add such a line to a released route or schema.
pub const MANDATORY: &str = "mandatory";

/// Adds the routes with their names, roles, parameters and bodies, and the schemas.
pub fn add(observed: &mut Observed, document: &Value) {
    let schemas = &document["components"]["schemas"];
    let mut inputs = BTreeSet::new();
    for (path, methods) in members(&document["paths"]) {
        for (method, operation) in members(methods) {
            add_route(observed, &format!("{} {path}", method.to_uppercase()), operation);
            find_schemas(&operation["requestBody"], schemas, &mut inputs);
        }
    }
    for (name, schema) in members(schemas) {
        add_schema(observed, "schema", name, schema);
        let presence = if inputs.contains(name) { MANDATORY } else { "always present" };
        for field in items(&schema["required"]).filter_map(Value::as_str) {
            observed.add("schema", &format!("{name}.{field} {presence}"));
        }
    }
}

fn add_route(observed: &mut Observed, route: &str, operation: &Value) {
    observed.add(route, operation["operationId"].as_str().unwrap());
    observed.add(route, &format!("role {}", operation["x-role"].as_str().unwrap()));
    for parameter in items(&operation["parameters"]).filter(|parameter| parameter["in"] != "path") {
        let name = parameter["name"].as_str().unwrap();
        add_schema(observed, route, name, &parameter["schema"]);
        if parameter["required"] == true {
            observed.add(route, &format!("{name} {MANDATORY}"));
        }
    }
    let successes = members(&operation["responses"]).filter(|(status, _)| status.starts_with('2'));
    for (name, body) in successes.chain([("request", &operation["requestBody"])]).filter(|b| b.1.is_object()) {
        add_schema(observed, route, name, &body["content"]["application/json"]["schema"]);
        for (media_type, _) in members(&body["content"]).filter(|(media_type, _)| *media_type != "application/json") {
            observed.add(route, &format!("{name} {media_type}"));
        }
    }
}

/// Collects the names of the schemas that a value refers to, directly or not.
fn find_schemas<'a>(value: &'a Value, schemas: &'a Value, found: &mut BTreeSet<&'a str>) {
    if let Some(name) = value["$ref"].as_str().and_then(|reference| reference.rsplit('/').next())
        && found.insert(name)
    {
        find_schemas(&schemas[name], schemas, found);
    }
    for inner in items(value).chain(members(value).map(|(_, inner)| inner)) {
        find_schemas(inner, schemas, found);
    }
}

/// Adds the types, values and defaults that a JSON schema allows.
fn add_schema(observed: &mut Observed, source: &str, path: &str, schema: &Value) {
    observed.add(source, path);
    let types = items(&schema["type"]).chain([&schema["type"], &schema["$ref"]]).filter_map(Value::as_str);
    for name in types.filter(|name| !["null", "object", "array"].contains(name)) {
        observed.add(source, &format!("{path} {}", name.rsplit('/').next().unwrap()));
    }
    items(&schema["enum"]).for_each(|value| observed.add(source, &format!("{path} value {value}")));
    if let Some(default) = schema.get("default") {
        observed.add(source, &format!("{path} = {default}"));
    }
    if let Some(item) = schema.get("items") {
        add_schema(observed, source, &format!("{path}[]"), item);
    }
    if schema["additionalProperties"].is_object() {
        add_schema(observed, source, &format!("{path}.*"), &schema["additionalProperties"]);
    }
    for choice in ["anyOf", "oneOf", "allOf"].into_iter().flat_map(|key| items(&schema[key])) {
        add_schema(observed, source, path, choice);
    }
    members(&schema["properties"])
        .for_each(|(key, inner)| add_schema(observed, source, &format!("{path}.{key}"), inner));
}

fn members(object: &Value) -> impl Iterator<Item = (&str, &Value)> {
    object.as_object().into_iter().flatten().map(|(key, value)| (key.as_str(), value))
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}
