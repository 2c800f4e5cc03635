//! Checks docs/compatibility.md against the accepted differences in `grpc/apache_answers.rs`.

use std::collections::BTreeMap;

const PAGE: &str = include_str!("../../../docs/compatibility.md");
const LIST: &str = include_str!("grpc/apache_answers.rs");

/// Returns the case, code name and reason of each row of `DIFFERENT`.
fn accepted() -> BTreeMap<String, (String, String)> {
    let (_, list) = LIST.split_once("const DIFFERENT").expect("the list");
    let (list, _) = list.split_once("];").expect("its end");
    let mut rows = BTreeMap::new();
    // Split at the quotes, because rustfmt may spread a row over several lines.
    let pieces: Vec<&str> = list.split('"').skip(1).collect();
    for row in pieces.chunks(4) {
        let &[question, code, reason, _] = row else { panic!("a malformed row: {row:?}") };
        let (_, code) = code.split_once("Code::").expect("a code");
        let (code, _) = code.split_once(',').expect("its end");
        let mut name = String::new();
        for letter in code.chars() {
            if letter.is_uppercase() && !name.is_empty() {
                name.push('_');
            }
            name.push(letter.to_ascii_uppercase());
        }
        rows.insert(question.to_owned(), (name, reason.to_owned()));
    }
    rows
}

/// Returns Waybill's answer for each case in the page's first table.
fn shown() -> BTreeMap<String, String> {
    let (_, table) = PAGE.split_once("## Codes").expect("the first table");
    let (table, _) = table.split_once("\n## ").expect("its end");
    let rows = table.lines().filter_map(|line| line.strip_prefix("| `"));
    rows.filter_map(|line| {
        let (question, rest) = line.split_once("` | ")?;
        Some((question.to_owned(), rest.split(" | ").nth(1)?.to_owned()))
    })
    .collect()
}

#[test]
fn the_page_lists_what_the_test_accepts() {
    let (accepted, shown) = (accepted(), shown());
    assert!(accepted.len() > 10 && shown.len() > 10, "{accepted:?} {shown:?}");
    for (question, (code, reason)) in &accepted {
        // Unimplemented features are not deliberate differences.
        if reason.contains("come later") || reason.contains("comes later") {
            continue;
        }
        assert_eq!(shown.get(question), Some(code), "{question}");
    }
    for question in shown.keys() {
        assert!(accepted.contains_key(question), "{question} is no different");
    }
}
