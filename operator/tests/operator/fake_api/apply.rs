//! JSON merge patches, and server-side apply without conflicts between managers.

use serde_json::{Map, Value};

/// Removes the fields that the manager no longer applies, and merges the current ones.
pub(super) fn apply(object: &mut Value, before: &Value, now: &Value) {
    withdraw(object, before, now);
    merge(object, now);
}

fn withdraw(object: &mut Value, before: &Value, now: &Value) {
    let (Some(fields), Some(before)) = (object.as_object_mut(), before.as_object()) else { return };
    for (name, was) in before {
        match now.get(name) {
            None => drop(fields.remove(name)),
            Some(is) => {
                if let Some(field) = fields.get_mut(name) {
                    withdraw(field, was, is);
                }
            }
        }
    }
}

fn merge(object: &mut Value, now: &Value) {
    match now {
        Value::Object(now) => {
            if !object.is_object() {
                *object = Value::Object(Map::new());
            }
            let fields = object.as_object_mut().expect("made one");
            for (name, value) in now {
                merge(fields.entry(name.clone()).or_insert(Value::Null), value);
            }
        }
        other => *object = other.clone(),
    }
}

/// Adds an object's other conditions to a patch, as a strategic merge keeps them.
pub(super) fn keep_conditions(object: &Value, patch: &mut Value) {
    let Some(Value::Array(patched)) = patch.pointer_mut("/status/conditions") else { return };
    for condition in object["status"]["conditions"].as_array().into_iter().flatten() {
        if patched.iter().all(|other| other["type"] != condition["type"]) {
            patched.push(condition.clone());
        }
    }
}

/// RFC 7386.
pub(super) fn merge_patch(object: &mut Value, patch: &Value) {
    let Some(patch) = patch.as_object() else {
        *object = patch.clone();
        return;
    };
    if !object.is_object() {
        *object = Value::Object(Map::new());
    }
    let fields = object.as_object_mut().expect("made one");
    for (name, value) in patch {
        if value.is_null() {
            fields.remove(name);
        } else {
            merge_patch(fields.entry(name.clone()).or_insert(Value::Null), value);
        }
    }
}
