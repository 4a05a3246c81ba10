//! The permissions of each role. The permission that a method requires is an option in its proto definition.

use std::{collections::HashMap, sync::LazyLock};

use fanfare_api::MethodExt;
use fanfare_control::Role;
use fanfare_proto::v1::Permission;

const ROLES: [Role; 4] = [Role::Operator, Role::Admin, Role::Publisher, Role::Reader];

/// Returns the permission that the gRPC method at `path` requires, or `None` if there is no such method.
pub(crate) fn for_method(path: &str) -> Option<Permission> {
    static METHODS: LazyLock<HashMap<String, Permission>> = LazyLock::new(|| {
        fanfare_api::methods().map(|method| (method.grpc_path(), method.permission())).collect()
    });
    METHODS.get(path).copied()
}

pub(crate) fn allows(role: Role, permission: Permission) -> bool {
    use Permission::*;
    let is_admin = matches!(role, Role::Operator | Role::Admin);
    match permission {
        Unspecified => false,
        PublishEvents => is_admin || role == Role::Publisher,
        ReadEvents | ReadCatalog | ReadDeliveries => is_admin || role == Role::Reader,
        ChangeCatalog | ReadKeys | ChangeKeys | ReadAccounts | ChangeAccounts => is_admin,
        ChangeLimits | ReadCluster | ChangeCluster => role == Role::Operator,
    }
}

/// Returns true if the methods with this permission write to the catalog, so that the change limits apply to them.
pub(crate) fn is_change(permission: Permission) -> bool {
    use Permission::*;
    match permission {
        ChangeCatalog | ChangeKeys | ChangeAccounts | ChangeLimits | ChangeCluster => true,
        Unspecified | PublishEvents | ReadEvents | ReadCatalog | ReadDeliveries | ReadKeys | ReadAccounts
        | ReadCluster => false,
    }
}

/// Returns the roles that have `permission` as a phrase, such as "operator, admin or reader".
pub(crate) fn roles_with(permission: Permission) -> String {
    let roles = ROLES.into_iter().filter(|role| allows(*role, permission));
    let names: Vec<_> = roles.map(Role::name).collect();
    match names.split_last() {
        Some((last, rest)) if !rest.is_empty() => format!("{} or {last}", rest.join(", ")),
        _ => names.concat(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_method_has_a_permission_that_matches_its_name() {
        for method in fanfare_api::methods() {
            let (name, permission) = (method.name(), method.permission());
            assert_ne!(permission, Permission::Unspecified, "add a permission option to {name}");
            let is_read_or_publish =
                ["Get", "List", "Read", "Publish"].iter().any(|verb| name.starts_with(verb));
            assert_eq!(is_change(permission), !is_read_or_publish, "{name}");
        }
        assert_eq!(for_method("/fanfare.v1.PublisherService/Publish"), Some(Permission::PublishEvents));
        assert_eq!(for_method("/fanfare.v1.PublisherService/publish"), None, "paths are case-sensitive");
    }

    /// A caller that can create a key gains all of that key's permissions.
    #[test]
    fn a_role_covers_another_only_if_it_has_all_of_its_permissions() {
        for (role, other) in ROLES.into_iter().flat_map(|role| ROLES.map(|other| (role, other))) {
            let mut permissions = fanfare_api::methods().map(|method| method.permission());
            let has_all =
                permissions.all(|permission| allows(role, permission) || !allows(other, permission));
            assert_eq!(role.covers(other), has_all, "{} and {}", role.name(), other.name());
        }
    }
}
