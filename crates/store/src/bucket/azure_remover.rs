//! Removes single blobs from Azure Blob Storage.

use object_store::azure::{AzureAuthorizer, AzureCredentialProvider};
use object_store::client::{HttpRequest, HttpRequestBody, HttpService};
use object_store::path::Path;
use reqwest::{Method, Url};

use super::errors::generic;
use super::http::Transport;

/// Sends Delete Blob. The crate sends a batch even for one blob, which hides the error's code.
pub(super) struct Remover {
    pub(super) transport: Transport,
    pub(super) container: Url,
    pub(super) account: String,
    pub(super) credentials: AzureCredentialProvider,
}

impl Remover {
    pub(super) async fn remove(&self, path: &Path) -> object_store::Result<()> {
        let mut url = self.container.clone();
        url.path_segments_mut().map_err(|()| generic("invalid address"))?.extend(path.parts());
        let mut request = HttpRequest::new(HttpRequestBody::empty());
        *request.method_mut() = Method::DELETE;
        *request.uri_mut() = url.as_str().parse().map_err(generic)?;
        let credential = self.credentials.get_credential().await?;
        AzureAuthorizer::new(&credential, &self.account).try_authorize(&mut request)?;
        self.transport.call(request).await.map(drop).map_err(generic)
    }
}
