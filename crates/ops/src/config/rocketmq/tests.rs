use serde::Deserialize;

use super::super::{Live, read};
use super::*;

#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct Broker {
    broker_name: String,
    file_size: u64,
    reserved_hours: u64,
    auto_create: bool,
    flush: Flush,
    host: Option<std::net::IpAddr>,
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
enum Flush {
    #[serde(rename = "SYNC_FLUSH")]
    Sync,
    #[serde(rename = "ASYNC_FLUSH")]
    Async,
}

impl Default for Broker {
    fn default() -> Self {
        let broker_name = "b".to_owned();
        Self {
            broker_name,
            file_size: 1,
            reserved_hours: 1,
            auto_create: false,
            flush: Flush::Sync,
            host: None,
        }
    }
}

static GUIDE: MigrationGuide = MigrationGuide {
    file: "broker.conf",
    spellings: &[("fielSize", "fileSize")],
    guards: &[Guard {
        keys: &["aclEnable"],
        harmless: &["false"],
        remedy: "nobody would be asked",
    }],
    floors: &[],
    others: &[
        (&["brokerRole", "ha*"], "there are no replicas"),
        (&["brokerNameX"], "has a meaning there"),
    ],
};

impl Validate for Broker {
    const ROCKETMQ: Option<&'static MigrationGuide> = Some(&GUIDE);

    fn validate(&self) -> Result<(), Invalid> {
        if self.file_size > 100 {
            return Err(Invalid::new("fileSize", "is more than 100"));
        }
        if self.reserved_hours > 100 {
            return Err(Invalid::new("reservedHours", "is more than 100"));
        }
        Ok(())
    }
}

fn write(name: &str, text: impl AsRef<[u8]>) -> (tempfile::TempDir, std::path::PathBuf) {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join(name);
    std::fs::write(&path, text).expect("a file");
    (dir, path)
}

fn load(name: &str, text: impl AsRef<[u8]>) -> Result<Broker, String> {
    let (_dir, path) = write(name, text);
    read(&path).map_err(|error| error.to_string())
}

fn wanted() -> Broker {
    Broker {
        broker_name: "007".to_owned(),
        file_size: 48,
        reserved_hours: 1,
        auto_create: true,
        flush: Flush::Async,
        host: None,
    }
}

#[test]
fn one_configuration_in_all_its_forms_is_read_alike() {
    let properties = "# ours\nbrokerName = 007\nfielSize=48 \nautoCreate=TRUE\nflush=async_flush\nhost=\nbrokerRole=X\n";
    let json = r#"{"brokerName": "007", /* two
        lines */ "file_size": 48.0, "autoCreate": "true", "flush": "ASYNC_FLUSH", "host": null, // the end
        "haPort": 1, "whatever": {}}"#;
    let yaml = "brokerName: '007'\nfileSize: '48'\nautoCreate: 'true'\nflush: ASYNC_FLUSH\nbrokerRole: X\n";
    let utf16 = |text: &str| -> Vec<u8> {
        "\u{feff}"
            .chars()
            .chain(text.chars())
            .collect::<String>()
            .encode_utf16()
            .flat_map(u16::to_le_bytes)
            .collect()
    };
    for (name, text) in [("broker.conf", properties), ("rmq.json", json), ("b.yaml", yaml)] {
        for variant in [
            text.as_bytes().to_vec(),
            text.replace('\n', "\r\n").into_bytes(),
            text.replace('\n', "\r").replace("// the end", "").into_bytes(),
            format!("\u{feff}{text}").into_bytes(),
            utf16(text),
        ] {
            assert_eq!(
                load(name, &variant),
                Ok(wanted()),
                "{name}: {:?}",
                String::from_utf8_lossy(&variant)
            );
        }
    }
    assert_eq!(
        load("one-line.json", json.replace('\n', " ").replace("// the end", "")),
        Ok(wanted())
    );
}

fn ignored(name: &str, text: &str) -> String {
    let (_dir, path) = write(name, text);
    let parsed =
        super::super::parse::parse::<Broker>(&path, text, &Overrides::nothing()).expect("good");
    let (keys, omitted) = parsed.ignored.in_order();
    super::super::error::FindingList(&keys, omitted).to_string()
}

#[test]
fn keys_without_effect_are_named_together_with_what_replaces_them() {
    let text = "brokerNam=x\nhaPort=1\nfileSize=2\nbrokerNameX=1\nbrokerRole=M\naclEnable=false\nfoo.bar=1\n";
    let wanted = "\n  line 1, brokerNam: unknown key; did you mean brokerName?\n  line 2, haPort: there are no replicas\
                  \n  line 4, brokerNameX: has a meaning there\n  line 5, brokerRole: there are no replicas\
                  \n  line 6, aclEnable: has no effect when false\n  line 7, foo.bar: Waybill has no equivalent";
    assert_eq!(ignored("broker.conf", text), wanted);
    let many: String = (0..100_000).map(|n| format!("key{n}=1\n")).collect();
    assert!(ignored("broker.conf", &many).ends_with("and 99500 more"));
    assert_eq!(
        ignored("b.json", "{\"a\": 1, \"fileSize\": 2,\n\"haX\": 1}").matches("line").count(),
        2
    );
}

#[test]
fn all_errors_are_reported_with_the_files_spelling() {
    for (name, text, wanted) in [
        (
            "broker.conf",
            "fielSize=101\nautoCreate=perhaps\nreservedHours=1k\naclEnable=true\nbrokerRole=x\n",
            vec![
                "broker.conf line 1, fielSize: is more",
                "line 2, autoCreate: ",
                "line 3, reservedHours: ",
                "line 4, aclEnable: nobody",
            ],
        ),
        (
            "b.json",
            r#"{"autoCreate": true, "fileSize": 101, "reservedHours": 48.5, "flush": "NEVER"}"#,
            vec!["line 1, fileSize: is more", "line 1, reservedHours: ", "line 1, flush: "],
        ),
        (
            "b.yaml",
            "brokerRole: X\nnever: 1\nfileSize: 101\n",
            vec!["line 2, never: unknown key", "line 3, fileSize: is more"],
        ),
        (
            "b.json",
            "{\"fileSize\": 1,\n \"flush\" 2}",
            vec!["b.json line 2: expected `:` at column 10"],
        ),
        (
            "b.yaml",
            "brokerNam: x\nfileSize: 101\nflush: 1\n",
            vec!["b.yaml line 1, brokerNam: unknown key; did", "line 2, fileSize", "line 3, flush"],
        ),
    ] {
        let error = load(name, text).expect_err(text);
        assert_eq!(error.lines().count(), wanted.len(), "{error}");
        for part in wanted {
            assert!(error.contains(part), "{part} is not in {error}");
        }
    }
}

#[test]
fn our_own_form_stays_strict() {
    assert!(load("b.yaml", "fileSize: many\n").is_err(), "text is no number");
    assert!(load("b.yaml", "{\"fileSize\": 1, \"fileSizes\": 2}").is_err(), "an unknown key");
    assert_eq!(
        load("b.yaml", "{\"fileSize\": 48.0}").map(|broker| broker.file_size),
        Ok(48),
        "as programs write 48"
    );
    assert!(
        load("b.yaml", "{\"fileSize\": 48.5}")
            .is_err_and(|error| error.contains("line 1, fileSize"))
    );
}

#[test]
fn reserved_keys_are_ignored_and_changes_are_reloaded() {
    let (_dir, path) = write("broker.conf", "fileSize=2\nreservedHours=3\n");
    let reserved = vec![Invalid::new("fileSize", "somebody else decides")];
    let live =
        Live::load_with_reserved(&path, reserved, |broker: &mut Broker| broker.file_size = 7)
            .expect("good");
    assert_eq!((live.get().file_size, live.get().reserved_hours), (7, 3));
    std::fs::write(&path, "fileSize=2\nreservedHours=4\n").expect("a file");
    live.reload(&path);
    assert_eq!((live.get().file_size, live.get().reserved_hours), (7, 4));
    std::fs::write(&path, "reservedHours=400\n").expect("a file");
    live.reload(&path);
    assert_eq!(live.get().reserved_hours, 4, "the last good one stays");
    assert!(live.status().error.is_some_and(|error| error.contains("line 1, reservedHours")));
}

#[test]
fn a_star_stands_for_any_letters() {
    for (pattern, key) in
        [("a", "a"), ("ha*", "haListenPort"), ("*Nums", "xNums"), ("a*b*c", "abc"), ("*", "x")]
    {
        assert!(matches(pattern, key), "{pattern} {key}");
    }
    for (pattern, key) in
        [("a", "ab"), ("ha*", "h"), ("*Nums", "Num"), ("a*b*c", "acb"), ("ab*ba", "aba")]
    {
        assert!(!matches(pattern, key), "{pattern} {key}");
    }
}

#[test]
fn a_key_that_protects_is_honoured_or_stops_the_start() {
    use crate::config::{broker::BrokerConfig, sidecar::Config};
    let broker = |text: &str| read::<BrokerConfig>(&write("broker.conf", text).1);
    for line in [
        "aclEnable=TRUE",
        "enableACL=true",
        "aclEnabled=true",
        "authenticationEnable=true",
        "rocketmq.broker.authenticationEnabled=true",
        "fileReserveTime=720",
        "messageDelayLevels=1h",
        "cleanFileForciblyEnable=never",
        "diskSpaceCleanForciblyRatio=950",
        "cleanFileForciblyEnabled=false",
        "tls.server.need.client.auth=require",
        "tls.enable=true",
    ] {
        let (key, _) = line.split_once('=').expect("a property");
        assert!(broker(line).is_err_and(|error| error.key() == Some(key)), "{line}");
    }
    let usual = "aclEnable=false\naclEnabled=false\ncleanFileForciblyEnable=true\ndeleteWhen=04\n\
                 tieredStoreFileReservedTime=1\nfileReservedTime=048\ndiskMaxUsedSpaceRatio=88 %\n";
    let config = broker(usual).expect("valid");
    assert_eq!((config.file_reserved_time, config.disk_max_used_space_ratio), (48, 88));
    assert!(
        broker("diskMaxUsedSpaceRatio: 88%").is_ok_and(|it| it.disk_max_used_space_ratio == 88)
    );
    assert!(broker("fileReservedTime=75%").is_err());

    for entry in [
        r#""aclEnable": true"#,
        r#""authorizationEnable": true"#,
        r#""auth": {"authenticationEnabled": true}"#,
        r#""tls.server.mode": "enforcing""#,
        r#""messageDelayLevel": "30m 1h""#,
    ] {
        let (_dir, path) = write("proxy.json", format!(r#"{{"namesrvAddr": "a:1", {entry}}}"#));
        assert!(read::<Config>(&path).is_err(), "{entry}");
    }

    let (_dir, path) = write("broker.conf", "authenticationEnabled=true");
    for is_on in [false, true] {
        let reserved = vec![Invalid::new("authenticationEnabled", "an option decides")];
        let loaded = Live::load_with_reserved(&path, reserved, move |config: &mut BrokerConfig| {
            (config.authentication_enabled, config.users_file_path) = (is_on, "users".into());
        });
        assert_eq!(loaded.is_ok(), is_on);
    }
}

#[test]
fn errors_name_the_allowed_values_and_no_type_of_rust() {
    use crate::{access::Users, config::broker::BrokerConfig};
    for (text, wanted) in [
        ("fileReservedTime=soon", "fileReservedTime: expected 1 to 876000 hours"),
        ("fileReservedTime: soon", "fileReservedTime: expected 1 to 876000 hours"),
        ("brokerName:", "brokerName: expected 1 to 127 letters"),
        ("readOnlyBrokers: a", "expected a list of broker names"),
        ("flushDiskType: x", "expected SYNC_FLUSH or ASYNC_FLUSH"),
        ("traceTopicEnable: maybe", "expected true or false"),
        ("brokerName:\u{a0}b\nlistenPort: 1", "line 1: the line has a no-break space"),
        ("just text", "expected lines of `key: value`"),
        ("listenPort: 1\n---\nbrokerName: b", "several documents"),
    ] {
        let error = read::<BrokerConfig>(&write("b", text).1).expect_err(text).to_string();
        assert!(error.contains(wanted), "{text}: {error}");
    }
    for (text, wanted) in [
        ("users:\n- accessKey: a\n\tsecretKey: hidden", "line 3: the line is indented with a tab"),
        ("users:\n- accessKey: a\n  secretKy: hidden", "did you mean secretKey?"),
        ("users:\n- {accessKey: a, secretKey: s, superUser: hidden}", "expected true or false"),
        ("users: hidden", "expected a list"),
    ] {
        let error = read::<Users>(&write("u", text).1).expect_err(text).to_string();
        assert!(error.contains(wanted) && !error.contains("hidden"), "{text}: {error}");
    }
}
