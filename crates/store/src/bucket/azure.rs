//! Connects to Azure Blob Storage.

use object_store::azure::{AzureConfigKey, AzureCredentialProvider, MicrosoftAzureBuilder};
use reqwest::Url;
use waybill_ops::config::Invalid;

use super::azure_remover::Remover;
use super::connection::{Connection, no_retries, unbuildable, variable};
use super::credentials::AzureKey;
use super::http::Transport;
use super::identity::Identity;
use super::options::{CREDENTIALS_KEY, Target};

/// The variables of Workload ID. Without them, the machine's managed identity is used.
const IDENTITY_VARIABLES: [(&str, AzureConfigKey); 5] = [
    ("AZURE_CLIENT_ID", AzureConfigKey::ClientId),
    ("AZURE_TENANT_ID", AzureConfigKey::AuthorityId),
    ("AZURE_FEDERATED_TOKEN_FILE", AzureConfigKey::FederatedTokenFile),
    ("AZURE_AUTHORITY_HOST", AzureConfigKey::AuthorityHost),
    ("IDENTITY_ENDPOINT", AzureConfigKey::MsiEndpoint),
];

pub(super) fn connect(
    target: &Target,
    key: Option<&AzureKey>,
    transport: Transport,
) -> Result<Connection, Invalid> {
    let address = target.address.clone().unwrap_or_default();
    let container = Url::parse(&format!("{address}/{}", target.bucket)).map_err(unbuildable)?;
    let builder = MicrosoftAzureBuilder::new()
        .with_account(&target.account)
        .with_container_name(&target.bucket)
        .with_endpoint(address)
        .with_retry(no_retries())
        .with_http_connector(transport.clone());
    // The crate's errors may quote a part of the key.
    let invalid = |reason| Invalid::new(CREDENTIALS_KEY, reason);
    let store = match key {
        Some(AzureKey::Account(key)) => (builder.with_access_key(key).build())
            .map_err(|_| invalid("has an account key that is not Base64; copy it again"))?,
        Some(AzureKey::Sas(token)) => (builder.with_config(AzureConfigKey::SasKey, token).build())
            .map_err(|_| invalid("has a SAS token unlike sv=…&sig=…; copy it again"))?,
        None => {
            let provider = Identity::wrap(identity(builder.clone())?);
            builder.with_credentials(provider).build().map_err(unbuildable)?
        }
    };
    let (account, credentials) = (target.account.clone(), store.credentials().clone());
    let remover = Remover { transport, container, account, credentials };
    Ok(Connection { remover: Some(remover), ..Connection::new(store) })
}

fn identity(mut builder: MicrosoftAzureBuilder) -> Result<AzureCredentialProvider, Invalid> {
    for (name, key) in IDENTITY_VARIABLES {
        if let Some(value) = variable(name) {
            builder = builder.with_config(key, value.trim_end_matches('/'));
        }
    }
    Ok(builder.build().map_err(unbuildable)?.credentials().clone())
}
