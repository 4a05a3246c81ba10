//! The first account of an empty catalog, and the only copy of its key, which is an operator's.
//!
//! The file comes first: a crash between the two leaves a file for a key that nothing knows, which the next founding
//! replaces; the other way round it would leave an account that nobody can ever use.

use std::{fs, path::Path, sync::Arc};

use anyhow::Context;
use fanfare_catalog::{Account, Catalog, NewKey, Role};
use fanfare_environment::Environment;
use fanfare_model::Secret;

use crate::data_directory::secret_file;

/// File of the first account's key, in the data directory.
pub(crate) const FILE: &str = "first-key";

/// Makes the account `name` and writes its key to `file`, if the catalog has no account yet; none if it has.
///
/// # Errors
/// If the file cannot be written or the catalog does not take the change.
pub(crate) async fn ensure(
    catalog: &Catalog,
    name: &str,
    file: &Path,
) -> anyhow::Result<Option<(Arc<Account>, Secret)>> {
    if !catalog.view().accounts.is_empty() {
        return Ok(None);
    }
    let mut key = NewKey::generate(&**Environment::system().random(), Role::Operator);
    "made at the first start".clone_into(&mut key.description);
    secret_file::write(file, key.text.expose())?;
    let account = catalog.bootstrap(name, &key).await?;
    Ok(account.map(|account| (account, key.text)))
}

/// The key in `file`.
///
/// # Errors
/// If the file cannot be read. The text says where the key may be.
pub(crate) fn read(file: &Path) -> anyhow::Result<Secret> {
    let text = fs::read_to_string(file).with_context(|| {
        format!(
            "read the first account's key {}; of a cluster it is on the node whose address comes first in alphabetical order, \
             until somebody removes it",
            file.display()
        )
    })?;
    Ok(Secret::new(text.trim().to_owned()))
}
