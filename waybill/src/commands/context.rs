//! `waybill context`: named addresses with their keys and TLS.

use std::io::IsTerminal;
use std::path::PathBuf;

use serde::Serialize;
use serde_json::json;
use waybill_net::tls::{Connector, Trust};

use crate::broker::Address;
use crate::failure::Failure;
use crate::lines::{self, Lines};
use crate::output::{self, Format, field};
use crate::profile::{self, Settings, file};
use crate::{address, terminal};

const SECRET_BYTES_MAX: usize = 4_096;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Save a cluster's address, with keys and TLS, under a name
    #[command(after_help = "\
Contexts are kept in ~/.config/waybill/contexts.yaml, or in WAYBILL_CONTEXTS_FILE. Only you can
read that file.

Examples:
  waybill context create local --cluster 127.0.0.1:10911 --use
  waybill context create prod --cluster broker-0:10911 --tls-ca ca.crt --access-key admin")]
    Create(SaveArgs),
    /// Change a context; omitted options keep their value
    #[command(after_help = "Example:\n  waybill context update prod --access-key admin < secret")]
    Update(SaveArgs),
    /// Choose the context that commands use by default
    Use {
        /// The context
        #[arg(required_unless_present = "none")]
        name: Option<String>,
        /// Go back to the servers on this machine
        #[arg(long, conflicts_with = "name")]
        none: bool,
    },
    /// List the contexts, without their secret keys
    List,
    /// Show the brokers and the endpoint that a command would reach
    Show(Address),
    /// Delete a context
    Delete {
        /// The context
        name: String,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct SaveArgs {
    /// The context
    #[arg(value_parser = file::parse_name)]
    name: String,
    /// Address of a broker or name server; separate several by commas
    #[arg(long, value_name = "HOST:PORT", value_parser = profile::parse_cluster)]
    cluster: Option<String>,
    /// Address of a sidecar, for sending and receiving; by default the broker's clientEndpoint
    #[arg(long = "endpoint", value_name = "HOST:PORT", value_parser = address::parse)]
    sidecar: Option<String>,
    /// Whether to connect with TLS; without --tls-ca, any certificate is accepted
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    #[arg(require_equals = true)]
    tls: Option<bool>,
    /// Connect with TLS, and verify servers against the authorities in this PEM file
    #[arg(long, value_name = "FILE")]
    tls_ca: Option<PathBuf>,
    /// The user, or "" for none. The secret key is read from standard input
    #[arg(long, value_name = "KEY")]
    access_key: Option<String>,
    /// Also make it the current context
    #[arg(long = "use")]
    is_current: bool,
}

/// A context as it is printed.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Listed {
    name: String,
    current: bool,
    #[serde(flatten)]
    settings: Settings,
}

impl Command {
    pub(crate) fn run(self, format: Format) -> Result<(), Failure> {
        let (name, result) = match self {
            Self::Create(args) => (args.save(true)?, "created"),
            Self::Update(args) => (args.save(false)?, "updated"),
            Self::Use { name, none } => return choose(name.filter(|_| !none), format),
            Self::List => return list(format),
            Self::Show(address) => return show(&address, format),
            Self::Delete { name } => (delete(name)?, "deleted"),
        };
        let printed = json!({"context": name, "result": result});
        output::print(format, &printed, |_json| format!("context {name} {result}"))
    }
}

impl SaveArgs {
    /// Returns the context's name.
    fn save(self, is_new: bool) -> Result<String, Failure> {
        let Self { name, cluster, sidecar, tls, tls_ca, access_key, is_current } = self;
        if is_new && cluster.is_none() && sidecar.is_none() {
            return Err(Failure::usage("a context needs an address").hint("--cluster HOST:PORT"));
        }
        let tls_ca = tls_ca.map(checked_authorities).transpose()?;
        let user = access_key.clone().filter(|key| !key.is_empty());
        let secret_key = user.as_deref().map(read_secret).transpose()?;
        file::change(|file| {
            if !is_new {
                file.get(&name)?;
            } else if file.contexts.contains_key(&name) {
                return Err(Failure::failed(format!("the context {name} exists"))
                    .hint(format!("waybill context update {name}")));
            }
            let saved = file.contexts.entry(name.clone()).or_default();
            saved.cluster = cluster.or(saved.cluster.take());
            saved.endpoint = sidecar.or(saved.endpoint.take());
            saved.tls_ca = tls_ca.or(saved.tls_ca.take().filter(|_| tls != Some(false)));
            saved.tls = tls.or(saved.tls.filter(|is_on| *is_on));
            if access_key.is_some() {
                (saved.access_key, saved.secret_key) = (user, secret_key);
            }
            if is_current {
                file.current = Some(name.clone());
            }
            Ok(())
        })?;
        Ok(name)
    }
}

/// Returns the path of a usable PEM file, in a form that holds in every directory.
fn checked_authorities(path: PathBuf) -> Result<PathBuf, Failure> {
    let trust = Trust::File(path.clone());
    Connector::new(&trust).map_err(|error| Failure::usage(format!("--tls-ca: {error}")))?;
    Ok(std::path::absolute(&path).unwrap_or(path))
}

/// A secret is no option, because every process can read a command line.
fn read_secret(user: &str) -> Result<String, Failure> {
    let input = std::io::stdin();
    let _hidden = input.is_terminal().then(|| {
        let hidden = terminal::Keys::hidden();
        output::note(&format!("Secret key of {user}:"));
        hidden
    });
    let line = Lines::new(input).next().and_then(|line| line.and_then(lines::text).ok());
    line.filter(|secret| (1..SECRET_BYTES_MAX).contains(&secret.len())).ok_or_else(|| {
        Failure::usage("standard input has no secret key")
            .hint("printenv WAYBILL_SECRET_KEY | waybill context …")
    })
}

fn choose(name: Option<String>, format: Format) -> Result<(), Failure> {
    file::change(|file| {
        name.as_deref().map(|name| file.get(name)).transpose()?;
        file.current.clone_from(&name);
        Ok(())
    })?;
    output::print(format, &json!({ "current": name }), |_json| match &name {
        Some(name) => format!("commands without an address now use the context {name}"),
        None => "commands without an address now use this machine".to_owned(),
    })
}

fn delete(name: String) -> Result<String, Failure> {
    file::change(|file| {
        file.get(&name)?;
        file.contexts.remove(&name);
        file.current.take_if(|current| *current == name);
        Ok(())
    })?;
    Ok(name)
}

fn tls_text(settings: &Settings) -> String {
    match settings.trust() {
        Some(Trust::File(path)) => path.display().to_string(),
        Some(_unverified) => "any certificate".to_owned(),
        None => "off".to_owned(),
    }
}

fn or_dash(value: Option<&str>) -> String {
    value.unwrap_or("-").to_owned()
}

fn list(format: Format) -> Result<(), Failure> {
    let file::Contexts { current, contexts } = file::load()?;
    let listed = contexts.into_iter().map(|(name, settings)| Listed {
        current: current.as_ref() == Some(&name),
        name,
        settings: Settings { secret_key: None, ..settings },
    });
    output::print(format, &listed.collect::<Vec<_>>(), |listed| {
        let rows = listed.iter().map(|Listed { name, current, settings }| {
            [
                name.clone(),
                or_dash(settings.cluster.as_deref()),
                or_dash(settings.endpoint.as_deref()),
                tls_text(settings),
                or_dash(settings.access_key.as_deref()),
                if *current { "current" } else { "" }.to_owned(),
            ]
        });
        output::table(["CONTEXT", "CLUSTER", "ENDPOINT", "TLS", "USER", ""], rows)
    })
}

fn show(address: &Address, format: Format) -> Result<(), Failure> {
    let nothing = profile::Choice::default();
    let profile::Choice { context, settings } = profile::choice().unwrap_or(&nothing);
    let (members, user) = (profile::members(), settings.access_key.as_deref());
    let (endpoint, tls) = (profile::known_endpoint(), tls_text(settings));
    let mut text = field("context", &or_dash(context.as_deref()))
        + &field("user", &or_dash(user))
        + &field("TLS", &tls)
        + &field("endpoint", &or_dash(endpoint));
    let mut brokers = Vec::new();
    for member in members {
        let state = match &member.moved_to {
            Some(moved) => format!(", its log is at {moved}"),
            None if member.is_answering => String::new(),
            None => ", no answer".to_owned(),
        };
        let name = (member.name != member.address).then(|| format!("{} at ", member.name));
        text += &field("broker", &format!("{}{}{state}", name.unwrap_or_default(), member.address));
        brokers.push(json!({
            "name": member.name, "address": member.address, "answering": member.is_answering,
        }));
    }
    if members.is_empty() {
        text += &field("broker", &address.broker);
        brokers.push(json!({"address": address.broker}));
    }
    let printed = json!({
        "context": context, "accessKey": user, "tls": settings.trust().is_some(),
        "tlsCa": settings.tls_ca, "endpoint": endpoint, "brokers": brokers,
    });
    output::print(format, &printed, |_json| text)
}
