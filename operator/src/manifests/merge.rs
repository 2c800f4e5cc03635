//! Merges user-specified fields into the operator's objects.

use serde_json::Value;

use super::InvalidSpec;

/// Merge keys of list items, as in Kubernetes. The first key that all items have is used.
const KEYS: [&str; 4] = ["mountPath", "containerPort", "name", "topologyKey"];

/// Adds `specified`, the value of `field`, to `ours`, which wins on conflict.
///
/// Lists with a merge key are merged by item; other lists keep the operator's value.
///
/// # Errors
/// A value has the wrong shape, so that it would be lost.
pub(super) fn merge(ours: &mut Value, specified: &Value, field: &str) -> Result<(), InvalidSpec> {
    match (ours, specified) {
        (Value::Object(ours), Value::Object(specified)) => {
            for (name, specified) in specified {
                match ours.get_mut(name) {
                    Some(ours) => merge(ours, specified, &format!("{field}.{name}"))?,
                    None => drop(ours.insert(name.clone(), specified.clone())),
                }
            }
            Ok(())
        }
        (Value::Array(ours), Value::Array(specified)) => merge_items(ours, specified, field),
        (_, Value::Null) => Ok(()),
        (Value::Object(_), _) => Err(InvalidSpec::new(field, "must be a map")),
        (Value::Array(_), _) => Err(InvalidSpec::new(field, "must be a list")),
        _ours_wins => Ok(()),
    }
}

fn merge_items(ours: &mut Vec<Value>, specified: &[Value], field: &str) -> Result<(), InvalidSpec> {
    let all_have = |items: &[Value], key: &str| items.iter().all(|item| item.get(key).is_some());
    let keys = || KEYS.into_iter().filter(|key| all_have(ours, key));
    let Some(key) = keys().find(|key| all_have(specified, key)) else {
        return match keys().next().filter(|_| !ours.is_empty()) {
            Some(key) => Err(InvalidSpec::new(field, format!("needs a {key} in each item"))),
            None => Ok(()),
        };
    };
    let own = ours.len();
    for (index, item) in specified.iter().enumerate() {
        match ours.iter_mut().take(own).find(|it| it.get(key) == item.get(key)) {
            Some(ours) => merge(ours, item, &format!("{field}[{index}]"))?,
            None => ours.push(item.clone()),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::merge;

    #[test]
    fn the_operators_fields_win_and_lists_are_merged_by_name() {
        let mut ours = json!({ "spec": { "a": 1, "containers": [{ "name": "broker", "args": ["--x"], "env": [{ "name": "A", "value": "1" }] }] } });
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
        assert_eq!(merge(&mut ours, &specified, "template"), Ok(()));
        assert_eq!(ours, expected);
    }
}
