//! Every text in the chart's values stays a text. The tests find the values in the schema, so they cover new ones too.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use kvd_kit::programs;
use serde_json::{Value, json};

use super::rendered::{Rendered, helm};
use super::with_paths;

/// Would end a string, a map and a document, and add keys. Helm deletes `<no value>` from its output.
const HOSTILE: &str =
    "\n a\u{2028}hostPID: true\n---\nb: \"'\\ #}],{{ . }} <no value> \x1b é😀\n\n";

/// A place in the values that takes a text.
struct Place {
    /// A JSON pointer.
    path: String,
    schema: Value,
}

impl Place {
    /// Whether a pattern or a list restricts the whole text.
    fn is_restricted(&self) -> bool {
        let pattern = self.schema["pattern"].as_str();
        self.schema["enum"].is_array() || pattern.is_some_and(|it| it.ends_with('$'))
    }
}

fn places() -> Result<Vec<Place>> {
    fn collect(root: &Value, schema: &Value, path: &str, found: &mut Vec<Place>) {
        let target = schema["$ref"].as_str().and_then(|name| root.pointer(&name[1..]));
        let schema = target.unwrap_or(schema);
        if let Some(properties) = schema["properties"].as_object() {
            for (name, schema) in properties.iter().filter(|(name, _)| *name != "global") {
                collect(root, schema, &format!("{path}/{name}"), found);
            }
        } else if schema["type"] == "array" {
            collect(root, &schema["items"], &format!("{path}/0"), found);
        } else if schema["type"] == "string"
            || schema["type"] == "object"
            || schema["enum"].is_array()
        {
            found.push(Place { path: path.to_owned(), schema: schema.clone() });
        }
    }
    let file = programs::workspace().join("server/packaging/helm/values.schema.json");
    let (schema, mut found) = (serde_json::from_str(&fs::read_to_string(file)?)?, Vec::new());
    collect(&schema, &schema, "", &mut found);
    Ok(found)
}

/// The settings that make the chart write everything, with a text in each of these places.
fn settings(places: &[Place], text: impl Fn(usize) -> String) -> Result<String> {
    let mut values: Value = serde_saphyr::from_str(&with_paths())?;
    for (at, place) in places.iter().enumerate() {
        let value = place.path.split('/').skip(1).fold(&mut values, |value, name| match name {
            "0" => &mut value[0],
            name => &mut value[name],
        });
        *value = match value.as_str().filter(|_| place.schema["pattern"].is_string()) {
            Some(valid) => json!(valid.to_owned() + &text(at)),
            None if place.schema["type"] == "object" => json!({ text(at): text(at) }),
            None => json!(text(at)),
        };
    }
    Ok(values.to_string().replace('\u{2028}', "\\u2028"))
}

fn objects(settings: &str) -> Result<Value> {
    let mut objects: Vec<Value> =
        Rendered::new(settings)?.documents.into_iter().map(|(_, object)| object).collect();
    // Every text in the pod changes its checksum.
    for set in objects.iter_mut().filter(|object| object["kind"] == "StatefulSet") {
        set["metadata"]["annotations"]["checksum/pod"].take();
    }
    Ok(objects.into())
}

#[test]
fn a_text_changes_only_its_own_place() -> Result<()> {
    let mut places = places()?;
    places.retain(|place| !place.is_restricted());
    ensure!(places.len() > 30, "{} places", places.len());
    let mark = |at: usize| format!("mark{at}x");
    let marked = objects(&settings(&places, mark)?)?.to_string();
    let forms: [fn(usize) -> String; 2] = [|at| format!("{at}{HOSTILE}"), |at| format!("10{at}")];
    for form in forms {
        let mut expected = marked.clone();
        for (at, place) in places.iter().enumerate() {
            ensure!(marked.contains(&mark(at)), "no object has {}", place.path);
            let quoted = json!(form(at)).to_string();
            expected = expected.replace(&mark(at), &quoted[1..quoted.len() - 1]);
        }
        assert_eq!(objects(&settings(&places, form)?)?, serde_json::from_str::<Value>(&expected)?);
    }
    Ok(())
}

/// These values become parts of URLs, of lists in flags, and of the commands in the notes.
#[test]
fn restricted_values_take_no_other_text() -> Result<()> {
    let mut places = places()?;
    places.retain(Place::is_restricted);
    for text in ["a\nb", "a,b", "$(a)"] {
        let output = helm(&["template", "kvd"], &settings(&places, |_| text.to_owned())?)?;
        let errors = String::from_utf8_lossy(&output.stderr);
        for Place { path, .. } in &places {
            ensure!(errors.contains(&format!("'{path}'")), "{path} takes {text:?}: {errors}");
        }
    }
    Ok(())
}

#[test]
fn names_stay_texts_and_no_variable_is_expanded() -> Result<()> {
    let settings = "backup: {to: 's3://a/$(AWS_SECRET_ACCESS_KEY)'}\nfullnameOverride: '10'";
    let output = helm(&["template", "20"], settings)?;
    let text = String::from_utf8(output.stdout)?;
    let set = text.split("---\n").find(|it| it.contains("kind: StatefulSet")).context("members")?;
    let metadata = &serde_saphyr::from_str::<Value>(set)?["metadata"];
    assert_eq!(
        [&metadata["name"], &metadata["labels"]["app.kubernetes.io/instance"]],
        ["10", "20"]
    );
    ensure!(set.contains("--backup-to=s3://a/$$(AWS_SECRET_ACCESS_KEY)"), "{set}");
    Ok(())
}
