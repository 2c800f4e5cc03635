//! Reads credentials in the forms in which tools save them. No error quotes a file's contents.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};
use waybill_ops::key_files::{read_text, unreadable};
use waybill_ops::text::standard_json;

use super::dialect::Dialect;

// Names in the form that `normalize` gives them.
const AMAZON: KeyNames = KeyNames {
    id: &["accesskeyid", "accesskey"],
    secret: &["secretaccesskey", "secretkey"],
    token: &["sessiontoken"],
    usual: ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"],
};
const ALIBABA: KeyNames = KeyNames {
    id: &["accesskeyid", "accesskey", "alibabacloudaccesskeyid", "ossaccesskeyid"],
    secret: &[
        "accesskeysecret",
        "secretaccesskey",
        "secretkey",
        "alibabacloudaccesskeysecret",
        "ossaccesskeysecret",
    ],
    token: &[
        "securitytoken",
        "sessiontoken",
        "ststoken",
        "alibabacloudsecuritytoken",
        "osssessiontoken",
    ],
    usual: ["ALIBABA_CLOUD_ACCESS_KEY_ID", "ALIBABA_CLOUD_ACCESS_KEY_SECRET"],
};
const TENCENT: KeyNames = KeyNames {
    id: &["secretid", "accesskeyid", "accesskey", "tencentcloudsecretid"],
    secret: &["secretkey", "secretaccesskey", "tencentcloudsecretkey"],
    token: &["token", "sessiontoken", "tencentcloudsessiontoken"],
    usual: ["TENCENTCLOUD_SECRET_ID", "TENCENTCLOUD_SECRET_KEY"],
};
const AZURE_KEY: &[&str] = &["azurestoragekey", "azurestorageaccountkey", "accountkey"];
const AZURE_SAS: &[&str] = &["azurestoragesastoken", "sastoken", "sharedaccesssignature"];
const AZURE_CONNECTION: &[&str] = &["azurestorageconnectionstring", "connectionstring"];
/// The keys under which Secrets commonly carry a whole file.
const WHOLE_FILE: &[&str] = &["credentials", "cloud"];

/// Normalized names with their values.
type Fields = Vec<(String, String)>;

/// The names that one cloud's tools give the parts of a key.
struct KeyNames {
    id: &'static [&'static str],
    secret: &'static [&'static str],
    token: &'static [&'static str],
    /// The names of id and secret that errors suggest.
    usual: [&'static str; 2],
}

/// The credentials for a bucket. Deliberately not `Debug`.
#[derive(PartialEq, Eq)]
pub(super) enum Secret {
    Keys(AccessKeys),
    /// The JSON key of a service account at Google.
    ServiceAccount(String),
    Azure(AzureKey),
}

/// The keys that sign requests to an S3 API.
#[derive(PartialEq, Eq)]
pub(super) struct AccessKeys {
    pub(super) id: String,
    pub(super) secret: String,
    pub(super) token: Option<String>,
}

#[derive(PartialEq, Eq)]
pub(super) enum AzureKey {
    Account(String),
    Sas(String),
}

impl Secret {
    /// Reads a directory with one file per key, or a file in INI, shell, YAML, JSON or CSV form.
    pub(super) fn read(dialect: Dialect, path: &Path) -> Result<Self, String> {
        match dialect {
            Dialect::S3 => access_keys(path, &AMAZON).map(Self::Keys),
            Dialect::Oss => access_keys(path, &ALIBABA).map(Self::Keys),
            Dialect::Cos => access_keys(path, &TENCENT).map(Self::Keys),
            Dialect::Google => service_account(path).map(Self::ServiceAccount),
            Dialect::Azure => azure_key(path).map(Self::Azure),
        }
    }
}

fn access_keys(path: &Path, names: &KeyNames) -> Result<AccessKeys, String> {
    let wanted = [names.id, names.secret, names.token].concat();
    let fields = read_fields(path, |name| wanted.contains(&name), |_| false)?;
    let [usual_id, usual_secret] = names.usual;
    let id = find(&fields, names.id, path)?.ok_or_else(|| missing(path, usual_id))?;
    let secret = find(&fields, names.secret, path)?.ok_or_else(|| missing(path, usual_secret))?;
    let token = find(&fields, names.token, path)?;
    if !token.iter().chain([&id]).all(|text| is_word(text)) {
        let path = path.display();
        return Err(format!("the key id or token in {path} must be one word of ASCII text"));
    }
    Ok(AccessKeys { id, secret, token })
}

/// Keeps only the key itself: other fields would make the crate change its address.
fn service_account(path: &Path) -> Result<String, String> {
    let is_key_file = |name: &str| name.ends_with("json") || name.starts_with("google");
    let fields = read_fields(path, |_| false, is_key_file)?;
    let field = |name: &str| {
        let wanted = "JSON key of a service account (key.json)";
        find(&fields, &[&normalize(name)], path)?.ok_or_else(|| missing(path, wanted))
    };
    let key = json!({
        "private_key": field("private_key")?,
        "private_key_id": field("private_key_id")?,
        "client_email": field("client_email")?,
    });
    Ok(key.to_string())
}

fn azure_key(path: &Path) -> Result<AzureKey, String> {
    let wanted = [AZURE_KEY, AZURE_SAS, AZURE_CONNECTION].concat();
    let mut fields = read_fields(path, |name| wanted.contains(&name), |_| false)?;
    // A connection string has several fields in one line, whatever the name of its first.
    for (name, value) in std::mem::take(&mut fields) {
        let line =
            if AZURE_CONNECTION.contains(&name.as_str()) { value } else { name + "=" + &value };
        let parts = line.split(';').filter_map(|part| part.split_once('='));
        fields.extend(parts.map(|(name, value)| (normalize(name), value.to_owned())));
    }
    match (find(&fields, AZURE_KEY, path)?, find(&fields, AZURE_SAS, path)?) {
        (Some(key), None) => Ok(AzureKey::Account(key)),
        (None, Some(token)) => Ok(AzureKey::Sas(token)),
        (None, None) => Err(missing(path, "AZURE_STORAGE_KEY or AZURE_STORAGE_SAS_TOKEN")),
        _ => Err(format!("{} has an account key and a SAS token; keep one", path.display())),
    }
}

/// Returns the value that has one of these names.
fn find(fields: &Fields, names: &[&str], path: &Path) -> Result<Option<String>, String> {
    let named = fields.iter().filter(|(name, _)| names.contains(&name.as_str()));
    let mut values = named.map(|(_, value)| value).filter(|value| !value.is_empty());
    let first = values.next();
    if values.any(|other| Some(other) != first) {
        return Err(format!(
            "{} has several keys; keep one, or name one [default]",
            path.display()
        ));
    }
    Ok(first.cloned())
}

fn missing(path: &Path, name: &str) -> String {
    format!("{} has no {name}; add it as a key of the Secret or file", path.display())
}

/// Returns whether the text can go into an HTTP header.
pub(super) fn is_word(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_graphic())
}

/// Reads a file, or those files of a directory that have one value or several, by their names.
fn read_fields(
    path: &Path,
    is_value: impl Fn(&str) -> bool,
    is_whole: impl Fn(&str) -> bool,
) -> Result<Fields, String> {
    if !path.is_dir() {
        return Ok(parse(&read_text(path)?));
    }
    let mut fields = Fields::new();
    for entry in fs::read_dir(path).map_err(|error| unreadable(path, &error))?.flatten() {
        let name = normalize(&entry.file_name().to_string_lossy());
        if WHOLE_FILE.contains(&name.as_str()) || is_whole(&name) {
            fields.extend(parse(&read_text(&entry.path())?));
        } else if is_value(&name) {
            fields.push((name, read_text(&entry.path())?));
        }
    }
    Ok(fields)
}

fn normalize(name: &str) -> String {
    let name = name.trim().to_ascii_lowercase().replace(['-', '_', ' ', '"'], "");
    name.trim_start_matches("export").trim_start_matches("aws").to_owned()
}

fn parse(text: &str) -> Fields {
    if let Ok(json) = serde_json::from_str(&standard_json(text)) {
        return flatten("", &json);
    }
    let field = |(name, value): (&str, &str)| (normalize(name), unquote(value).to_owned());
    let mut lines: Vec<&str> = text.lines().map(str::trim).collect();
    lines.retain(|line| !line.is_empty() && !line.starts_with(['#', ';']));
    if let [names, values] = lines[..]
        && !names.contains(['=', ':'])
    {
        let separator = [';', '\t'].into_iter().find(|it| names.contains(*it)).unwrap_or(',');
        return cells(names, separator).zip(cells(values, separator)).map(field).collect();
    }
    for line in &mut lines {
        // As the clouds' consoles offer them for Windows.
        let prefixes = ["SET ", "set ", "$Env:", "$env:"];
        *line = prefixes.into_iter().find_map(|it| line.strip_prefix(it)).unwrap_or(line);
    }
    if let Some(default) = lines.iter().position(|line| *line == "[default]") {
        lines =
            lines.into_iter().skip(default + 1).take_while(|line| !line.starts_with('[')).collect();
    }
    lines.iter().filter_map(|line| line.split_once(['=', ':'])).map(field).collect()
}

/// Splits a line of CSV, except within quotes.
fn cells(line: &str, separator: char) -> impl Iterator<Item = &str> {
    let mut is_quoted = false;
    line.split(move |one| {
        is_quoted ^= one == '"';
        one == separator && !is_quoted
    })
}

fn flatten(name: &str, json: &Value) -> Fields {
    match json {
        Value::String(value) => vec![(normalize(name), value.clone())],
        Value::Object(inner) => inner.iter().flat_map(|(name, json)| flatten(name, json)).collect(),
        _ => Fields::new(),
    }
}

/// Removes quotes and a trailing comment.
fn unquote(value: &str) -> &str {
    let value = value.trim();
    let quoted =
        ['"', '\''].into_iter().find_map(|quote| value.strip_prefix(quote)?.split_once(quote));
    quoted.or_else(|| value.split_once(" #")).map_or(value, |(value, _)| value.trim_end())
}
