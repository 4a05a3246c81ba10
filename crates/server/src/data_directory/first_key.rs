//! Creates the first account and its operator key, and stores the only copy of that key in a file.
//!
//! The file is written first. A crash before the account is created leaves an unused key, which the next attempt
//! replaces. The opposite order could leave an account that nobody can access.

use std::{fs, path::Path, sync::Arc};

use anyhow::Context;
use fanfare_catalog::{Account, Catalog, NewKey, Role};
use fanfare_environment::Environment;
use fanfare_model::Secret;

use crate::data_directory::secret_file;

/// The name of the key file in the data directory.
pub(crate) const FILE: &str = "first-key";

/// Creates the account `name` and writes its key to `file`. Returns `None` if the catalog already has an account.
pub(crate) async fn ensure(
    catalog: &Catalog,
    name: &str,
    file: &Path,
) -> anyhow::Result<Option<(Arc<Account>, Secret)>> {
    if !catalog.view().accounts.is_empty() {
        return Ok(None);
    }
    let mut key = NewKey::generate(&**Environment::system().random(), Role::Operator);
    "created at first startup".clone_into(&mut key.description);
    secret_file::write(file, key.text.expose())?;
    let account = catalog.bootstrap(name, &key).await?;
    Ok(account.map(|account| (account, key.text)))
}

/// Reads the key from `file`.
pub(crate) fn read(file: &Path) -> anyhow::Result<Secret> {
    let text = fs::read_to_string(file).with_context(|| {
        format!(
            "cannot read the first account's key from {}. The file may have been deleted. In a cluster, it \
                 exists only on the node whose address sorts first",
            file.display()
        )
    })?;
    Ok(Secret::new(text.trim().to_owned()))
}
