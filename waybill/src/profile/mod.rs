//! The servers that this run of the command talks to, with its keys and TLS.
//!
//! They are chosen once, from options, variables and a context. The addresses then become the
//! defaults of `--broker`, `--endpoint` and `--namesrv`.

mod discovery;
pub(crate) mod file;
mod inherit;
mod pairing;
mod settings;

use std::sync::OnceLock;

use clap::parser::ValueSource;
use clap::{ArgMatches, FromArgMatches};
use waybill_net::tls::Trust;

pub(crate) use self::discovery::Member;
pub(crate) use self::inherit::{Variables, for_children};
pub(crate) use self::settings::{Settings, parse_cluster};
use crate::broker::TlsOptions;
use crate::failure::Failure;

const CONTEXT: &str = "WAYBILL_CONTEXT";
/// The value of [`CONTEXT`] that turns the current context off. No context can have this name.
const NO_CONTEXT: &str = "-";
/// Spares `waybill job` the search for an endpoint, which would fail during an outage.
const WORKER_ENDPOINT: &str = "WAYBILL_WORKER_ENDPOINT";
const DEFAULT_BROKER: &str = "127.0.0.1:10911";
const DEFAULT_ENDPOINT: &str = "127.0.0.1:8081";
/// The id of `--endpoint` in the commands that otherwise work through the brokers.
pub(crate) const ADMIN_ENDPOINT: &str = "admin_endpoint";
/// The options that name one server.
const ADDRESS_OPTIONS: [&str; 5] = ["broker", "endpoint", ADMIN_ENDPOINT, "namesrv", "direct"];

static CHOICE: OnceLock<Choice> = OnceLock::new();
static SERVERS: OnceLock<Servers> = OnceLock::new();
/// The addresses that the command acts on.
static TARGET: OnceLock<String> = OnceLock::new();

/// The options that every command has.
#[derive(Debug, Default, clap::Args)]
#[group(skip)]
pub(crate) struct Options {
    /// Work on all brokers of the cluster that has a broker or name server at this address; also
    /// WAYBILL_CLUSTER
    #[arg(long, global = true, value_name = "HOST:PORT", value_parser = parse_cluster)]
    cluster: Option<String>,
    /// Take address, keys and TLS from this context; also WAYBILL_CONTEXT
    #[arg(long, global = true, value_name = "NAME")]
    context: Option<String>,
}

/// The effective settings, and the context among their sources.
#[derive(Default)]
pub(crate) struct Choice {
    pub(crate) context: Option<String>,
    pub(crate) settings: Settings,
}

#[derive(Default)]
struct Servers {
    members: Vec<Member>,
    name_server: Option<String>,
    endpoint: Option<String>,
    /// Whether the endpoint does the work of an administrative command.
    is_through_endpoint: bool,
}

impl Servers {
    fn through(endpoint: &str) -> Self {
        Self { endpoint: Some(endpoint.to_owned()), is_through_endpoint: true, ..Self::default() }
    }
}

/// A command's need for the endpoint, whose search can take time.
#[derive(Clone, Copy, PartialEq, Eq)]
enum EndpointNeed {
    Used,
    Shown,
    None,
}

/// Chooses the settings for the command in `matches`, and finds the servers that it needs.
pub(crate) async fn select(matches: &ArgMatches) -> Result<(), Failure> {
    let mut command = matches;
    while let Some((_, below)) = command.subcommand() {
        command = below;
    }
    let has = |id: &str| command.ids().any(|known| known.as_str() == id);
    let is_given = |id: &str| has(id) && command.value_source(id) == Some(ValueSource::CommandLine);
    let options = Options::from_arg_matches(matches).unwrap_or_default();
    // `import --resources` only writes a file.
    if !ADDRESS_OPTIONS.into_iter().any(has) || is_given("resources") {
        let is_set = options.cluster.is_some() || options.context.is_some();
        return match is_set && matches.subcommand_name() != Some("context") {
            true => Err(Failure::usage("--cluster and --context do not apply to this command")),
            false => Ok(()),
        };
    }
    let address_option = ADDRESS_OPTIONS.into_iter().find(|id| is_given(id));
    if let (Some(option), Some(_)) = (address_option, &options.cluster) {
        let option = if option == ADMIN_ENDPOINT { "endpoint" } else { option };
        return Err(Failure::usage(format!("--cluster cannot be combined with --{option}")));
    }
    let tls = has("tls").then(|| TlsOptions::from_arg_matches(command).ok()).flatten();
    let value = |id| command.try_get_one::<String>(id).ok().flatten().cloned();
    let follows_worker = matches.subcommand_name() == Some("job")
        && !has("topic")
        && options.cluster.is_none()
        && options.context.is_none();
    // The parsed value has lost the scheme of a URL.
    let endpoint_option = ["endpoint", ADMIN_ENDPOINT].into_iter().find(|id| is_given(id));
    let typed = endpoint_option.and_then(|id| command.get_raw(id)?.next_back()?.to_str());
    let given = Settings {
        cluster: options.cluster,
        endpoint: typed.map(str::to_owned),
        ..tls.unwrap_or_default().settings()
    };
    let choice = choose(given, options.context, address_option.is_some())?;
    let Choice { context, settings } = CHOICE.get_or_init(|| choice);
    let names_brokers = match address_option {
        Some(_) => endpoint_option.is_none(),
        None => settings.cluster.is_some(),
    };
    if let Some(endpoint) = value(ADMIN_ENDPOINT) {
        SERVERS.get_or_init(|| Servers::through(&endpoint));
    } else if follows_worker
        && settings.endpoint.is_none()
        && let Some(endpoint) = settings::variable(WORKER_ENDPOINT)
    {
        SERVERS.get_or_init(|| Servers { endpoint: Some(endpoint), ..Servers::default() });
    } else if address_option.is_none() {
        let need = match has("endpoint") {
            true => EndpointNeed::Used,
            false if matches.subcommand_name() == Some("context") => EndpointNeed::Shown,
            false => EndpointNeed::None,
        };
        let found = if !names_brokers && works_through_endpoint(matches) {
            find_without_cluster(settings).await
        } else {
            find(settings, need, has("broker")).await
        };
        let servers = found.map_err(|failure| match context {
            Some(name) => failure.after(&format!("context {name}")),
            None => failure,
        })?;
        SERVERS.get_or_init(|| servers);
    }
    TARGET.get_or_init(|| match address_option.and_then(value) {
        Some(address) => address,
        None if has("endpoint") || admin_endpoint().is_some() => endpoint().to_owned(),
        None => brokers().join(", "),
    });
    Ok(())
}

fn choose(given: Settings, named: Option<String>, names_server: bool) -> Result<Choice, Failure> {
    let variables = Settings::from_environment()?;
    let of_variable = settings::variable(CONTEXT);
    let is_off = of_variable.as_deref() == Some(NO_CONTEXT);
    let (context, below) = if let Some(name) = named {
        // A forgotten variable must not send `--context staging` elsewhere.
        let settings = file::load()?.get(&name)?.over(variables.keys_only());
        (Some(name), settings)
    } else if let Some(name) = of_variable.filter(|_| !is_off) {
        let settings = variables.over(file::load()?.get(&name)?);
        (Some(name), settings)
    } else if is_off || names_server || given.has_address() || variables.has_address() {
        // The keys of the current context are not meant for another server.
        (None, variables)
    } else {
        let contexts = file::load()?;
        let current = contexts.current.as_deref().map(|name| contexts.get(name)).transpose()?;
        (contexts.current, variables.over(current.unwrap_or_default()))
    };
    Ok(Choice { context, settings: given.over(below).without_url()? })
}

/// Returns whether a command has [`ADMIN_ENDPOINT`], which clap tells only if it is given.
fn works_through_endpoint(matches: &ArgMatches) -> bool {
    let Some((noun, below)) = matches.subcommand() else { return false };
    matches!(
        (noun, below.subcommand_name()),
        ("queue" | "schedule" | "top", _)
            | ("job" | "message", Some("list" | "cancel" | "retry" | "run" | "redrive"))
            | ("job", Some("dismiss"))
    )
}

/// Chooses the endpoint, unless its host has a broker at the usual port.
///
/// Scripts rely on that broker: it needs neither the sidecar nor its permissions, and the output of
/// some commands has a part for each broker.
async fn find_without_cluster(settings: &Settings) -> Result<Servers, Failure> {
    let Some(endpoint) = settings.addresses()?.1 else {
        let is_forwarded = !pairing::is_listening(DEFAULT_BROKER).await
            && pairing::is_listening(DEFAULT_ENDPOINT).await;
        return Ok(if is_forwarded {
            Servers::through(DEFAULT_ENDPOINT)
        } else {
            Servers::default()
        });
    };
    if pairing::has_usual_broker(&endpoint).await
        && let Ok(servers) = find(settings, EndpointNeed::None, true).await
    {
        return Ok(servers);
    }
    Ok(Servers::through(&endpoint))
}

async fn find(settings: &Settings, need: EndpointNeed, all: bool) -> Result<Servers, Failure> {
    let (seeds, mut endpoint) = settings.addresses()?;
    let needs_broker = need != EndpointNeed::Used;
    let entrance = match &endpoint {
        Some(_) if !needs_broker => return Ok(Servers { endpoint, ..Servers::default() }),
        Some(endpoint) if seeds.is_empty() => discovery::Entrance::behind(endpoint).await?,
        None if seeds.is_empty() => return Ok(Servers::default()),
        _other => discovery::Entrance::open(seeds).await?,
    };
    if endpoint.is_none() && need != EndpointNeed::None {
        endpoint = entrance.endpoint().await;
    }
    if endpoint.is_none() && !needs_broker {
        let address = entrance.address().unwrap_or_default();
        return Err(Failure::usage(format!("{address} names no endpoint that is valid from here"))
            .hint("--endpoint, WAYBILL_ENDPOINT or waybill context update NAME --endpoint"));
    }
    Ok(Servers {
        endpoint,
        name_server: entrance.address().map(str::to_owned),
        members: if all { entrance.members().await } else { Vec::new() },
        is_through_endpoint: false,
    })
}

/// Returns the effective settings, or none for a command that talks to no server.
pub(crate) fn choice() -> Option<&'static Choice> {
    CHOICE.get()
}

/// Names the servers that the command acts on, with their context.
pub(crate) fn target() -> String {
    let addresses = TARGET.get().map_or("", String::as_str);
    match choice().and_then(|choice| choice.context.as_ref()) {
        Some(context) => format!("{addresses}, context {context}"),
        None => addresses.to_owned(),
    }
}

/// Returns the access key and the secret key.
pub(crate) fn keys() -> Option<(&'static str, &'static str)> {
    let settings = &choice()?.settings;
    settings.access_key.as_deref().zip(settings.secret_key.as_deref())
}

/// Returns the certificates to accept, or `None` for plain text.
pub(crate) fn trust() -> Option<Trust> {
    choice()?.settings.trust()
}

/// Returns the brokers of the cluster; none if the command line names a broker, or nothing does.
pub(crate) fn members() -> &'static [Member] {
    SERVERS.get().map(|servers| servers.members.as_slice()).unwrap_or_default()
}

/// Returns the default of a single `--broker`.
pub(crate) fn broker() -> &'static str {
    let first = members().iter().min_by_key(|member| !member.is_answering);
    first.map_or(DEFAULT_BROKER, |member| member.address.as_str())
}

/// Returns the default of a repeatable `--broker`.
pub(crate) fn brokers() -> Vec<&'static str> {
    match members() {
        [] => vec![DEFAULT_BROKER],
        members => members.iter().map(|member| member.address.as_str()).collect(),
    }
}

/// Returns the default of `--namesrv`.
pub(crate) fn name_server() -> &'static str {
    SERVERS.get().and_then(|servers| servers.name_server.as_deref()).unwrap_or(DEFAULT_BROKER)
}

/// Returns the endpoint, unless a cluster was named that does not tell its own.
pub(crate) fn known_endpoint() -> Option<&'static str> {
    let is_unknown =
        SERVERS.get().is_some_and(|it| it.name_server.is_some() && it.endpoint.is_none());
    (!is_unknown).then(endpoint)
}

/// Returns the default of `--endpoint`.
pub(crate) fn endpoint() -> &'static str {
    SERVERS.get().and_then(|servers| servers.endpoint.as_deref()).unwrap_or(DEFAULT_ENDPOINT)
}

/// Returns the endpoint if it does the work of this administrative command.
pub(crate) fn admin_endpoint() -> Option<&'static str> {
    SERVERS.get().filter(|servers| servers.is_through_endpoint)?.endpoint.as_deref()
}
