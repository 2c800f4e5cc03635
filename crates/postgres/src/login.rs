//! The settings of a connection. Each new connection reads the password and the authorities again.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustls::sign::CertifiedKey;
use tokio::net::lookup_host;
use tokio::time::timeout;
use tokio_postgres::config::{self, ChannelBinding, Config};
use tokio_postgres_rustls::MakeRustlsConnect;
use waybill_ops::config::Invalid;
use waybill_ops::config::broker::{PostgresHost, PostgresUrl, SslMode};
use waybill_ops::key_files::{read_text, system_authorities};

use crate::errors::{Error, SettingNames, unavailable};
use crate::tls;

const CONNECT_TIMEOUT_SECONDS: u64 = 5;
const KEEP_ALIVE: Duration = Duration::from_secs(3);
/// A connection ends when the server's machine has acknowledged nothing for this long.
const SILENCE_MAX: Duration = Duration::from_secs(10);
const SECRET_BYTES_MAX: u64 = 64 * 1024;
/// The value of `sslrootcert` that names no file.
const SYSTEM: &str = "system";

/// One address of a host. A Unix socket has no `ip`.
#[derive(Clone, PartialEq, Eq)]
pub struct Endpoint {
    /// The host as the URL names it.
    pub host: PostgresHost,
    ip: Option<IpAddr>,
}

/// The source of a password.
pub enum Password {
    /// The server asks for none.
    None,
    /// A file, or the folder of a mounted Secret, which may also name the user and the database.
    Path(PathBuf),
    /// The password itself.
    Text(String),
}

/// All that is needed to connect to any host of a URL.
pub struct Login {
    /// The hosts, and the parameters of their connections.
    pub url: PostgresUrl,
    password: Password,
    ca_path: Option<PathBuf>,
    names: SettingNames,
}

impl Login {
    /// Checks the settings and the files that they name.
    ///
    /// # Errors
    /// A file is unusable, or two settings contradict each other.
    pub fn new(
        url: PostgresUrl,
        password: Password,
        ca_path: Option<PathBuf>,
        names: SettingNames,
    ) -> Result<Self, Invalid> {
        let ca_path = match (url.root_certificate.as_str(), ca_path) {
            ("", path) => path,
            (SYSTEM, None) => None,
            (path, None) => Some(path.into()),
            (_, Some(_)) => return Err(Invalid::new(names.ca, "repeats sslrootcert; remove one")),
        };
        let login = Self { url, password, ca_path, names };
        if login.has_authorities() && login.url.ssl_mode == Some(SslMode::Disable) {
            return Err(Invalid::new(names.ca, "is not used with sslmode=disable; remove one"));
        }
        for host in &login.url.hosts {
            login.settings(&Endpoint { host: host.clone(), ip: None })?;
        }
        Ok(login)
    }

    /// Returns the URL without its user and parameters.
    #[must_use]
    pub fn location(&self) -> String {
        let hosts = Vec::from_iter(self.url.hosts.iter().map(address));
        format!("postgres://{}/{}", hosts.join(","), self.url.database)
    }

    pub(crate) fn connect_timeout(&self) -> Duration {
        Duration::from_secs(self.url.connect_timeout_seconds.unwrap_or(CONNECT_TIMEOUT_SECONDS))
    }

    /// The driver would try the addresses itself, but let a silent one use up the time of all.
    pub(crate) async fn resolve(&self, host: &PostgresHost) -> Result<Vec<Endpoint>, Error> {
        let endpoint = |ip| Endpoint { host: host.clone(), ip };
        if host.name.starts_with('/') || self.url.host_address.is_some() {
            return Ok(vec![endpoint(self.url.host_address)]);
        }
        match timeout(self.connect_timeout(), lookup_host((&*host.name, host.port))).await {
            Ok(Ok(found)) => Ok(found.map(|address| endpoint(Some(address.ip()))).collect()),
            Ok(Err(error)) => Err(unavailable(&format!("error connecting to server: {error}"))),
            Err(_) => Err(unavailable("the host's name was not resolved in time")),
        }
    }

    /// Returns the arguments of the driver for one address.
    ///
    /// # Errors
    /// A file has become unusable.
    pub fn settings(
        &self,
        Endpoint { host, ip }: &Endpoint,
    ) -> Result<(Config, MakeRustlsConnect), Invalid> {
        let (url, mode, mut config) = (&self.url, self.ssl_mode(host), Config::new());
        config.host(&host.name).port(host.port);
        if let Some(ip) = ip {
            config.hostaddr(*ip);
        }
        config.keepalives_idle(KEEP_ALIVE).keepalives_interval(KEEP_ALIVE);
        config.tcp_user_timeout(SILENCE_MAX);
        config.application_name(given(&url.application_name).unwrap_or("waybill"));
        if let Some(options) = given(&url.options) {
            config.options(options);
        }
        config.ssl_mode(match mode {
            SslMode::Disable => config::SslMode::Disable,
            SslMode::Prefer => config::SslMode::Prefer,
            _ => config::SslMode::Require,
        });
        config.channel_binding(match url.channel_binding.as_str() {
            "disable" => ChannelBinding::Disable,
            "require" => ChannelBinding::Require,
            _ => ChannelBinding::Prefer,
        });
        self.add_credentials(&mut config)?;
        let identity = self.identity().map_err(|why| Invalid::new(self.names.url, why))?;
        Ok((
            config,
            self.connector(mode, identity).map_err(|why| Invalid::new(self.names.ca, why))?,
        ))
    }

    fn has_authorities(&self) -> bool {
        self.ca_path.is_some() || self.url.root_certificate == SYSTEM
    }

    /// Unlike libpq's, the default never sends plain text beyond this machine.
    fn ssl_mode(&self, host: &PostgresHost) -> SslMode {
        let is_local = self.url.host_address.map_or(host.is_local(), |ip| ip.is_loopback());
        let has_files = self.has_authorities() || !self.url.certificate.is_empty();
        match self.url.ssl_mode {
            _ if host.name.starts_with('/') => SslMode::Disable,
            Some(mode) => mode,
            None if is_local && !has_files => SslMode::Disable,
            None => SslMode::VerifyFull,
        }
    }

    fn identity(&self) -> Result<Option<CertifiedKey>, String> {
        let Some(certificate) = given(&self.url.certificate) else { return Ok(None) };
        let read = |path: &str| read_text(Path::new(path));
        tls::identity(&read(certificate)?, &read(&self.url.key)?).map(Some)
    }

    fn connector(
        &self,
        mode: SslMode,
        identity: Option<CertifiedKey>,
    ) -> Result<MakeRustlsConnect, String> {
        // Anyone can get a certificate from the system's authorities, so the name must count.
        let checks_name = mode == SslMode::VerifyFull || self.url.root_certificate == SYSTEM;
        let missing = "must name a PEM file with the authority of the database's certificate";
        let authorities = match &self.ca_path {
            Some(path) => Some(read_text(path)?),
            None if checks_name => Some(system_authorities().ok_or(missing)?),
            None if mode == SslMode::VerifyCa => return Err(missing.to_owned()),
            None => None,
        };
        tls::connector(authorities.as_deref(), checks_name, identity)
    }

    fn add_credentials(&self, config: &mut Config) -> Result<(), Invalid> {
        let Some(user) = self.or_from_secret(&self.url.user, "username")? else {
            return Err(Invalid::new(
                self.names.url,
                "names no user; use postgres://user@host/database",
            ));
        };
        config.user(user);
        if let Some(database) = self.or_from_secret(&self.url.database, "dbname")? {
            config.dbname(database);
        }
        match &self.password {
            Password::None => {}
            Password::Text(password) => {
                config.password(password);
            }
            Password::Path(path) => {
                let file = if path.is_dir() { path.join("password") } else { path.clone() };
                // A client certificate may be all that the Secret has.
                if self.url.certificate.is_empty() || file.exists() {
                    config.password(read_line(&file, self.names.credentials)?);
                }
            }
        }
        Ok(())
    }

    /// Returns a part of the URL, or else the entry of a mounted Secret.
    fn or_from_secret(&self, in_url: &str, entry: &str) -> Result<Option<String>, Invalid> {
        if !in_url.is_empty() {
            return Ok(Some(in_url.to_owned()));
        }
        let Password::Path(folder) = &self.password else { return Ok(None) };
        let file = folder.join(entry);
        if file.exists() { read_line(&file, self.names.credentials).map(Some) } else { Ok(None) }
    }
}

/// Returns `host:port`.
#[must_use]
pub fn address(PostgresHost { name, port }: &PostgresHost) -> String {
    if name.contains(':') { format!("[{name}]:{port}") } else { format!("{name}:{port}") }
}

fn given(text: &str) -> Option<&str> {
    (!text.is_empty()).then_some(text)
}

/// Keeps spaces, which may be part of a password.
fn read_line(path: &Path, key: &str) -> Result<String, Invalid> {
    let text = waybill_ops::config::read_text(path, SECRET_BYTES_MAX)
        .map_err(|error| Invalid::new(key, error.to_string()))?;
    let line = text.trim_end_matches('\n');
    if line.is_empty() || line.contains('\n') {
        let reason = format!("{} must have one line, with the value alone", path.display());
        return Err(Invalid::new(key, reason));
    }
    Ok(line.to_owned())
}
