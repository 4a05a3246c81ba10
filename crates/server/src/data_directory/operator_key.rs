//! A new operator key for whoever has lost the last one. Who may write into a node's data directory is an operator: a command
//! leaves a request there, and the running node answers.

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
const ANSWER: &str = "operator-key-answer";
/// Interval between two looks for a request.
const LOOK: Duration = Duration::from_secs(1);
/// An answer that nobody has taken by then is removed: there is a key in it.
const ANSWER_KEPT: Duration = Duration::from_secs(10);
/// Time for the node to answer, a start included.
const ANSWERED_WITHIN: Duration = Duration::from_secs(60);

#[derive(Debug, Serialize, Deserialize)]
struct KeyRequest {
    /// Name of the account that gets the key; the oldest one if none.
    account: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum KeyAnswer {
    Made(MadeKey),
    Refused(String),
}

/// The only copy of the key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MadeKey {
    pub(crate) account: String,
    pub(crate) id: String,
    pub(crate) key: String,
}

/// Has the node that runs on `directory`, or starts there soon, make an operator key for the account.
///
/// # Errors
/// If no node answers in time, there is no such account, or the cluster has no majority.
pub(crate) async fn ask(directory: &Path, account: Option<String>) -> anyhow::Result<MadeKey> {
    let (request, answer) = (directory.join(REQUEST), directory.join(ANSWER));
    remove(&answer)?;
    secret_file::write(&request, &serde_json::to_string(&KeyRequest { account })?)?;
    let deadline = Instant::now() + ANSWERED_WITHIN;
    while Instant::now() < deadline {
        if let Some(text) = take(&answer)? {
            return match serde_json::from_str(&text).context("read the node's answer")? {
                KeyAnswer::Made(made) => Ok(made),
                KeyAnswer::Refused(reason) => bail!(reason),
            };
        }
        sleep(Duration::from_millis(100)).await;
    }
    remove(&request)?;
    bail!(
        "no node has answered for {ANSWERED_WITHIN:?}: start the node of {}, and run this command again",
        directory.display()
    )
}

/// The node's side of [`ask`].
pub(crate) struct KeyMaker {
    directory: PathBuf,
    catalog: Catalog,
    environment: Environment,
}

impl KeyMaker {
    pub(crate) fn new(directory: &Path, catalog: &Catalog, environment: &Environment) -> Self {
        Self { directory: directory.to_owned(), catalog: catalog.clone(), environment: environment.clone() }
    }

    /// Answers requests until `stop`.
    pub(crate) async fn run(self, stop: CancellationToken) {
        let Self { directory, catalog, environment } = self;
        let (request, answer) = (directory.join(REQUEST), directory.join(ANSWER));
        let mut answered_at = None;
        while stop.run_until_cancelled(sleep(LOOK)).await.is_some() {
            if answered_at.take_if(|at: &mut Instant| at.elapsed() > ANSWER_KEPT).is_some() {
                forget(&environment, &answer).await;
            }
            let path = request.clone();
            let Some(asked) = environment.run_blocking(move || take(&path)).await.transpose() else {
                continue;
            };
            let answered = match make(&catalog, &environment, asked).await {
                Ok(made) => {
                    let MadeKey { account, id, .. } = &made;
                    tracing::warn!(
                        account,
                        id,
                        "made an operator key for somebody with access to the data directory"
                    );
                    KeyAnswer::Made(made)
                }
                Err(error) => KeyAnswer::Refused(format!("{error:#}")),
            };
            let (path, text) = (answer.clone(), serde_json::to_string(&answered).expect("texts are JSON"));
            let written = environment.run_blocking(move || secret_file::write(&path, &text)).await;
            if let Err(error) = written {
                tracing::error!(%error, "the answer to the request for an operator key is lost; ask again");
            }
            answered_at = Some(Instant::now());
        }
        if answered_at.is_some() {
            forget(&environment, &answer).await;
        }
    }
}

async fn forget(environment: &Environment, answer: &Path) {
    let path = answer.to_owned();
    if let Err(error) = environment.run_blocking(move || remove(&path)).await {
        tracing::error!(%error, "an operator key stays in the data directory; remove the file");
    }
}

async fn make(
    catalog: &Catalog,
    environment: &Environment,
    asked: anyhow::Result<String>,
) -> anyhow::Result<MadeKey> {
    let KeyRequest { account } = serde_json::from_str(&asked?).context("read the request")?;
    let account = find(catalog, account.as_deref())?;
    let mut key = NewKey::generate(&**environment.random(), Role::Operator);
    "made by access to a data directory".clone_into(&mut key.description);
    let id = catalog.create_key(account, &key).await?.id;
    Ok(MadeKey { account: account.to_string(), id: id.to_string(), key: key.text.expose().to_owned() })
}

/// The account `name`, or the oldest one.
fn find(catalog: &Catalog, name: Option<&str>) -> anyhow::Result<AccountId> {
    let view = catalog.view();
    let mut accounts = view.accounts.values().map(|view| &view.account);
    let found = match name {
        Some(name) => accounts.find(|account| account.name == name),
        None => accounts.min_by_key(|account| account.created),
    };
    let found = found.with_context(|| match name {
        Some(name) => format!("there is no account {name:?}: leave --account out for the oldest one"),
        None => "there is no account yet".to_owned(),
    });
    Ok(found?.id)
}

/// Reads the file and removes it; none if there is none.
fn take(path: &Path) -> anyhow::Result<Option<String>> {
    match fs::read_to_string(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => {
            remove(path)?;
            Ok(Some(read.with_context(|| format!("read {}", path.display()))?))
        }
    }
}

fn remove(path: &Path) -> anyhow::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("remove {}", path.display()))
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
    async fn running_node_makes_a_key_for_whoever_can_write_into_its_directory() {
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
        let empty = ask(&directory, None).await.unwrap_err().to_string();
        assert!(empty.contains("no account yet"), "{empty}");
        let first = node.catalog.create_account("first").await.unwrap();
        // Two accounts of one millisecond are equally old.
        while Environment::system().clock().unix_ms() <= first.created.0 + 1 {
            tokio::task::yield_now().await;
        }
        let second = node.catalog.create_account("second").await.unwrap();
        let unknown = ask(&directory, Some("third".to_owned())).await.unwrap_err().to_string();
        assert!(unknown.contains("\"third\""), "{unknown}");
        for (name, account) in [(None, first), (Some("second"), second)] {
            let made = ask(&directory, name.map(str::to_owned)).await.unwrap();
            let tenant = node.catalog.authenticate(&made.key).expect("the key is known");
            assert_eq!((tenant.account(), tenant.role()), (account.id, Role::Operator));
            assert_eq!(made.account, account.id.to_string());
        }
        let left = |name: &str| directory.join(name).exists();
        assert!(!left(REQUEST) && !left(ANSWER));
        node.shutdown().await;
    }
}
