//! What the program declares about itself: the defaults of its flags, and the schema of its REST API.

use crate::fixture::Fixture;
use crate::observed::Observed;
use serde_json::Value;
use std::fs;

#[test]
fn defaults_and_the_rest_api_are_unchanged() {
    let (fixture, mut observed) = (Fixture::new("definitions"), Observed::default());
    // One run writes the pages of all commands, whereas `--help` would take a run for each.
    fixture.run(&["pages", "."]).assert_success();
    for page in ["man1", "crm"].into_iter().flat_map(|dir| fs::read_dir(fixture.path(dir)).unwrap()) {
        let path = page.unwrap().path();
        add_defaults(&mut observed, path.file_stem().unwrap().to_str().unwrap(), &fs::read_to_string(&path).unwrap());
    }
    let openapi = fixture.run(&["web", "openapi"]).assert_success().text;
    add_openapi(&mut observed, &serde_json::from_str(&openapi).unwrap());
    observed.assert_covers(include_str!("released/definitions.txt"));
}

/// Adds the defaults in a man page, whose headings read `-s, --size <SIZE> [default: 1]` without the markup.
fn add_defaults(observed: &mut Observed, command: &str, roff: &str) {
    let text = ["\\fB", "\\fI", "\\fR", "\\"].iter().fold(roff.to_owned(), |text, markup| text.replace(markup, ""));
    for (argument, default) in text.lines().filter_map(|line| line.strip_suffix(']')?.split_once(" [default: ")) {
        let name = argument.split([' ', ',']).find(|word| word.starts_with("--")).unwrap_or(argument);
        observed.add(command, &format!("{name} = {default}"));
    }
}

/// Adds the routes with their names, parameters and bodies, and the schemas.
fn add_openapi(observed: &mut Observed, document: &Value) {
    for (path, methods) in members(&document["paths"]) {
        for (method, operation) in members(methods) {
            let route = format!("{} {path}", method.to_uppercase());
            observed.add(&route, operation["operationId"].as_str().unwrap());
            for parameter in items(&operation["parameters"]).filter(|parameter| parameter["in"] != "path") {
                add_schema(observed, &route, parameter["name"].as_str().unwrap(), &parameter["schema"]);
            }
            let successes = members(&operation["responses"]).filter(|(status, _)| status.starts_with('2'));
            for (name, body) in successes.chain([("request", &operation["requestBody"])]).filter(|b| b.1.is_object()) {
                add_schema(observed, &route, name, &body["content"]["application/json"]["schema"]);
            }
        }
    }
    members(&document["components"]["schemas"]).for_each(|(name, schema)| add_schema(observed, "schema", name, schema));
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
    items(&schema["anyOf"]).for_each(|choice| add_schema(observed, source, path, choice));
    members(&schema["properties"])
        .for_each(|(key, inner)| add_schema(observed, source, &format!("{path}.{key}"), inner));
}

fn members(object: &Value) -> impl Iterator<Item = (&str, &Value)> {
    object.as_object().into_iter().flatten().map(|(key, value)| (key.as_str(), value))
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}
