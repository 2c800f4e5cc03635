//! Merges user-specified fields into the operator's objects.

use serde_json::Value;

/// Merge keys of list items, as in Kubernetes. The first key that all items have is used.
const KEYS: [&str; 4] = ["mountPath", "containerPort", "name", "topologyKey"];

/// Adds `specified` to `ours`, which wins on conflict.
///
/// Lists with a merge key are merged by item; other lists keep the operator's value.
pub(super) fn merge(ours: Value, specified: &Value) -> Value {
    match (ours, specified) {
        (Value::Object(mut ours), Value::Object(specified)) => {
            for (name, specified) in specified {
                let joined = match ours.remove(name) {
                    Some(ours) => merge(ours, specified),
                    None => specified.clone(),
                };
                ours.insert(name.clone(), joined);
            }
            Value::Object(ours)
        }
        (Value::Array(ours), Value::Array(specified)) => {
            let Some(key) = KEYS
                .into_iter()
                .find(|key| ours.iter().chain(specified).all(|item| item.get(*key).is_some()))
            else {
                return Value::Array(ours);
            };
            let same = |one: &Value, other: &Value| one.get(key) == other.get(key);
            let further: Vec<Value> = specified
                .iter()
                .filter(|item| !ours.iter().any(|it| same(it, item)))
                .cloned()
                .collect();
            let joined =
                ours.into_iter().map(|item| match specified.iter().find(|it| same(it, &item)) {
                    Some(specified) => merge(item, specified),
                    None => item,
                });
            Value::Array(joined.chain(further).collect())
        }
        (ours, _said) => ours,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::merge;

    #[test]
    fn the_operators_fields_win_and_lists_are_merged_by_name() {
        let ours = json!({ "spec": { "a": 1, "containers": [{ "name": "broker", "args": ["--x"], "env": [{ "name": "A", "value": "1" }] }] } });
        let specified = json!({
            "metadata": { "labels": { "team": "mq" } },
            "spec": {
                "a": 2, "runtimeClassName": "gvisor",
                "containers": [
                    { "name": "log", "image": "log:1" },
                    { "name": "broker", "args": ["--y"], "env": [{ "name": "A", "value": "2" }, { "name": "B", "value": "3" }] },
                ],
            },
        });
        let env = json!([{ "name": "A", "value": "1" }, { "name": "B", "value": "3" }]);
        let expected = json!({
            "metadata": { "labels": { "team": "mq" } },
            "spec": {
                "a": 1, "runtimeClassName": "gvisor",
                "containers": [{ "name": "broker", "args": ["--x"], "env": env }, { "name": "log", "image": "log:1" }],
            },
        });
        assert_eq!(merge(ours, &specified), expected);
    }
}
