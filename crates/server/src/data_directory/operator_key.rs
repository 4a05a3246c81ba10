//! Recovery from the loss of all operator keys.
//!
//! Anyone who can write to a node's data directory is an operator. The command writes a request file there, and the
//! running node responds with a file that contains a new key.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, bail};
use fanfare_catalog::{Catalog, NewKey, Role};
use fanfare_environment::Environment;
use fanfare_model::AccountId;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::data_directory::secret_file;

const REQUEST: &str = "operator-key-request";
const RESPONSE: &str = "operator-key-response";
/// How often the node checks for a request.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// An unread response is deleted after this time, because it contains a key.
const RESPONSE_TTL: Duration = Duration::from_secs(10);
/// How long the command waits for a response, including time for the node to start.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Serialize, Deserialize)]
struct KeyRequest {
    /// The name of the account to create the key in. Defaults to the oldest account.
    account: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum KeyResponse {
    Created(CreatedKey),
    Rejected(String),
}

/// The new key. This is the only copy of its secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CreatedKey {
    pub(crate) account: String,
    pub(crate) id: String,
    pub(crate) key: String,
}

/// Requests an operator key from the node that is running, or about to start, in `directory`.
///
/// # Errors
/// If no node responds in time, the account does not exist, or the cluster has no quorum.
pub(crate) async fn request_key(directory: &Path, account: Option<String>) -> anyhow::Result<CreatedKey> {
    let (request, response) = (directory.join(REQUEST), directory.join(RESPONSE));
    remove(&response)?;
    secret_file::write(&request, &serde_json::to_string(&KeyRequest { account })?)?;
    let deadline = Instant::now() + RESPONSE_TIMEOUT;
    while Instant::now() < deadline {
        if let Some(text) = take(&response)? {
            return match serde_json::from_str(&text).context("cannot parse the node's response")? {
                KeyResponse::Created(new_key) => Ok(new_key),
                KeyResponse::Rejected(reason) => bail!(reason),
            };
        }
        sleep(Duration::from_millis(100)).await;
    }
    remove(&request)?;
    bail!(
        "no node responded within {RESPONSE_TIMEOUT:?}. Start the node that uses {}, then run this command again",
        directory.display()
    )
}

/// Handles key requests on the node.
pub(crate) struct KeyRequestHandler {
    directory: PathBuf,
    catalog: Catalog,
    environment: Environment,
}

impl KeyRequestHandler {
    pub(crate) fn new(directory: &Path, catalog: &Catalog, environment: &Environment) -> Self {
        Self { directory: directory.to_owned(), catalog: catalog.clone(), environment: environment.clone() }
    }

    /// Responds to requests until `stop` is cancelled.
    pub(crate) async fn run(self, stop: CancellationToken) {
        let Self { directory, catalog, environment } = self;
        let (request, response) = (directory.join(REQUEST), directory.join(RESPONSE));
        let mut responded_at = None;
        while stop.run_until_cancelled(sleep(POLL_INTERVAL)).await.is_some() {
            if responded_at.take_if(|at: &mut Instant| at.elapsed() > RESPONSE_TTL).is_some() {
                discard(&environment, &response).await;
            }
            let path = request.clone();
            let Some(request_json) = environment.run_blocking(move || take(&path)).await.transpose() else {
                continue;
            };
            let outcome = match create(&catalog, &environment, request_json).await {
                Ok(new_key) => {
                    let CreatedKey { account, id, .. } = &new_key;
                    tracing::warn!(
                        account,
                        id,
                        "created an operator key that was requested through the data directory"
                    );
                    KeyResponse::Created(new_key)
                }
                Err(error) => KeyResponse::Rejected(format!("{error:#}")),
            };
            let (path, text) =
                (response.clone(), serde_json::to_string(&outcome).expect("strings serialize to JSON"));
            let written = environment.run_blocking(move || secret_file::write(&path, &text)).await;
            if let Err(error) = written {
                tracing::error!(%error, "failed to write the response to an operator key request; run the command \
                    again");
            }
            responded_at = Some(Instant::now());
        }
        if responded_at.is_some() {
            discard(&environment, &response).await;
        }
    }
}

async fn discard(environment: &Environment, response: &Path) {
    let path = response.to_owned();
    if let Err(error) = environment.run_blocking(move || remove(&path)).await {
        tracing::error!(%error, "failed to delete a file that contains an operator key; delete it manually");
    }
}

async fn create(
    catalog: &Catalog,
    environment: &Environment,
    request_json: anyhow::Result<String>,
) -> anyhow::Result<CreatedKey> {
    let KeyRequest { account } = serde_json::from_str(&request_json?).context("cannot parse the request")?;
    let account = find(catalog, account.as_deref())?;
    let mut key = NewKey::generate(&**environment.random(), Role::Operator);
    "created through the data directory".clone_into(&mut key.description);
    let id = catalog.create_key(account, &key).await?.id;
    Ok(CreatedKey { account: account.to_string(), id: id.to_string(), key: key.text.expose().to_owned() })
}

/// Returns the account called `name`, or the oldest account if `name` is `None`.
fn find(catalog: &Catalog, name: Option<&str>) -> anyhow::Result<AccountId> {
    let view = catalog.view();
    let mut accounts = view.accounts.values().map(|view| &view.account);
    let found = match name {
        Some(name) => accounts.find(|account| account.name == name),
        None => accounts.min_by_key(|account| account.created),
    };
    let found = found.with_context(|| match name {
        Some(name) => format!("account {name:?} does not exist; omit --account to use the oldest account"),
        None => "there is no account yet".to_owned(),
    });
    Ok(found?.id)
}

/// Reads and deletes the file. Returns `None` if it does not exist.
fn take(path: &Path) -> anyhow::Result<Option<String>> {
    match fs::read_to_string(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => {
            remove(path)?;
            Ok(Some(read.with_context(|| format!("cannot read {}", path.display()))?))
        }
    }
}

fn remove(path: &Path) -> anyhow::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("cannot remove {}", path.display()))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use fanfare_sinks::EgressPolicy;

    use super::*;
    use crate::{
        config::{ByteSize, Config},
        server::Server,
    };

    #[tokio::test]
    async fn running_node_creates_key_requested_through_data_directory() {
        let folder = tempfile::tempdir().unwrap();
        let directory = folder.path().join("data");
        let mut config = Config::default();
        config.node.data_dir.clone_from(&directory);
        config.listen.grpc = ([127, 0, 0, 1], 0).into();
        config.storage.segment_bytes = ByteSize::mib(1);
        config.storage.retention_bytes = ByteSize::mib(64);
        config.storage.dead_letter_retention_bytes = ByteSize(1 << 30);
        config.activity.attempt_retention_bytes = ByteSize::mib(256);
        config.activity.retention_bytes = ByteSize::mib(256);
        config.storage.pool_segments_max = 1;
        config.publish.partitions = 1;
        let node = Server::start(config, EgressPolicy::default()).await.unwrap();
        let empty = request_key(&directory, None).await.unwrap_err().to_string();
        assert!(empty.contains("no account yet"), "{empty}");
        let first = node.catalog.create_account("first").await.unwrap();
        // Wait for the clock to advance, so that the first account is strictly older.
        while Environment::system().clock().unix_ms() <= first.created.0 + 1 {
            tokio::task::yield_now().await;
        }
        let second = node.catalog.create_account("second").await.unwrap();
        let unknown = request_key(&directory, Some("third".to_owned())).await.unwrap_err().to_string();
        assert!(unknown.contains("\"third\""), "{unknown}");
        for (name, account) in [(None, first), (Some("second"), second)] {
            let new_key = request_key(&directory, name.map(str::to_owned)).await.unwrap();
            let tenant = node.catalog.authenticate(&new_key.key).expect("the key is valid");
            assert_eq!((tenant.account(), tenant.role()), (account.id, Role::Operator));
            assert_eq!(new_key.account, account.id.to_string());
        }
        let left = |name: &str| directory.join(name).exists();
        assert!(!left(REQUEST) && !left(RESPONSE));
        node.shutdown().await;
    }
}
