//! Permissions: one for each method of the public API, in one table, and those of each role in another. What has no row
//! is denied.

use fanfare_control::Role;

/// Right to call a group of methods.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Permission {
    PublishEvents,
    ReadEvents,
    /// Event types, schemas, sinks and subscriptions; never their secrets.
    ReadCatalog,
    /// Also redrives and purges of dead letters.
    ChangeCatalog,
    /// Outcomes, attempts, errors and dead letters.
    ReadDeliveries,
    /// Keys of the own account, and for operators those of every account; the audit log, which shows keys.
    ReadKeys,
    ChangeKeys,
    /// The own account and its subaccounts, and for operators every account.
    ReadAccounts,
    ChangeAccounts,
    /// The most that accounts may have.
    ChangeLimits,
    ReadCluster,
    /// Its nodes, and what they lead.
    ChangeCluster,
}

impl Permission {
    /// True if its methods make changes in the catalog's log.
    pub(crate) fn is_change(self) -> bool {
        match self {
            Self::ChangeCatalog
            | Self::ChangeKeys
            | Self::ChangeAccounts
            | Self::ChangeLimits
            | Self::ChangeCluster => true,
            Self::PublishEvents
            | Self::ReadEvents
            | Self::ReadCatalog
            | Self::ReadDeliveries
            | Self::ReadKeys
            | Self::ReadAccounts
            | Self::ReadCluster => false,
        }
    }
}

/// Callers of a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// No credential is needed.
    Anybody,
    Requires(Permission),
}

use Access::{Anybody, Requires};
use Permission::{
    ChangeAccounts, ChangeCatalog, ChangeCluster, ChangeKeys, ChangeLimits, PublishEvents, ReadAccounts,
    ReadCatalog, ReadCluster, ReadDeliveries, ReadEvents, ReadKeys,
};

/// Permissions of each role.
const ROLES: &[(Role, &[Permission])] = &[
    (
        Role::Operator,
        &[
            PublishEvents,
            ReadEvents,
            ReadCatalog,
            ChangeCatalog,
            ReadDeliveries,
            ReadKeys,
            ChangeKeys,
            ReadAccounts,
            ChangeAccounts,
            ChangeLimits,
            ReadCluster,
            ChangeCluster,
        ],
    ),
    (
        Role::Admin,
        &[
            PublishEvents,
            ReadEvents,
            ReadCatalog,
            ChangeCatalog,
            ReadDeliveries,
            ReadKeys,
            ChangeKeys,
            ReadAccounts,
            ChangeAccounts,
        ],
    ),
    (Role::Publisher, &[PublishEvents]),
    (Role::Reader, &[ReadEvents, ReadCatalog, ReadDeliveries]),
];

/// Access to each method, by its path.
const METHODS: &[(&str, Access)] = &[
    ("/fanfare.v1.PublisherService/Publish", Requires(PublishEvents)),
    ("/fanfare.v1.PublisherService/PublishBatch", Requires(PublishEvents)),
    ("/fanfare.v1.PublisherService/PublishStream", Requires(PublishEvents)),
    ("/fanfare.v1.ReaderService/ReadEvents", Requires(ReadEvents)),
    ("/fanfare.v1.ReaderService/GetEvent", Requires(ReadEvents)),
    ("/fanfare.v1.EventTypeService/CreateEventType", Requires(ChangeCatalog)),
    ("/fanfare.v1.EventTypeService/GetEventType", Requires(ReadCatalog)),
    ("/fanfare.v1.EventTypeService/ListEventTypes", Requires(ReadCatalog)),
    ("/fanfare.v1.EventTypeService/UpdateEventType", Requires(ChangeCatalog)),
    ("/fanfare.v1.EventTypeService/DeleteEventType", Requires(ChangeCatalog)),
    ("/fanfare.v1.SchemaService/CreateSchema", Requires(ChangeCatalog)),
    ("/fanfare.v1.SchemaService/CreateSchemaVersion", Requires(ChangeCatalog)),
    ("/fanfare.v1.SchemaService/GetSchema", Requires(ReadCatalog)),
    ("/fanfare.v1.SchemaService/GetSchemaVersion", Requires(ReadCatalog)),
    ("/fanfare.v1.SchemaService/ListSchemas", Requires(ReadCatalog)),
    ("/fanfare.v1.SchemaService/ListSchemaVersions", Requires(ReadCatalog)),
    ("/fanfare.v1.SchemaService/UpdateSchema", Requires(ChangeCatalog)),
    ("/fanfare.v1.SchemaService/DeleteSchema", Requires(ChangeCatalog)),
    ("/fanfare.v1.SinkService/CreateSink", Requires(ChangeCatalog)),
    ("/fanfare.v1.SinkService/GetSink", Requires(ReadCatalog)),
    ("/fanfare.v1.SinkService/ListSinks", Requires(ReadCatalog)),
    ("/fanfare.v1.SinkService/UpdateSink", Requires(ChangeCatalog)),
    ("/fanfare.v1.SinkService/DeleteSink", Requires(ChangeCatalog)),
    ("/fanfare.v1.SinkService/RotateSinkSecret", Requires(ChangeCatalog)),
    ("/fanfare.v1.SinkService/TestSink", Requires(ChangeCatalog)),
    ("/fanfare.v1.SubscriptionService/CreateSubscription", Requires(ChangeCatalog)),
    ("/fanfare.v1.SubscriptionService/GetSubscription", Requires(ReadCatalog)),
    ("/fanfare.v1.SubscriptionService/ListSubscriptions", Requires(ReadCatalog)),
    ("/fanfare.v1.SubscriptionService/UpdateSubscription", Requires(ChangeCatalog)),
    ("/fanfare.v1.SubscriptionService/DeleteSubscription", Requires(ChangeCatalog)),
    ("/fanfare.v1.SubscriptionService/PauseSubscription", Requires(ChangeCatalog)),
    ("/fanfare.v1.SubscriptionService/ResumeSubscription", Requires(ChangeCatalog)),
    ("/fanfare.v1.SubscriptionService/SeekSubscription", Requires(ChangeCatalog)),
    ("/fanfare.v1.SubscriptionService/GetSubscriptionStats", Requires(ReadDeliveries)),
    ("/fanfare.v1.SubscriptionService/ListSubscriptionStats", Requires(ReadDeliveries)),
    ("/fanfare.v1.DeadLetterService/ListDeadLetters", Requires(ReadDeliveries)),
    ("/fanfare.v1.DeadLetterService/GetDeadLetter", Requires(ReadDeliveries)),
    ("/fanfare.v1.DeadLetterService/RedriveDeadLetters", Requires(ChangeCatalog)),
    ("/fanfare.v1.DeadLetterService/PurgeDeadLetters", Requires(ChangeCatalog)),
    ("/fanfare.v1.DeadLetterService/GetRedrive", Requires(ReadDeliveries)),
    ("/fanfare.v1.DeadLetterService/ListRedrives", Requires(ReadDeliveries)),
    ("/fanfare.v1.DeadLetterService/CancelRedrive", Requires(ChangeCatalog)),
    ("/fanfare.v1.ActivityService/ListAttempts", Requires(ReadDeliveries)),
    ("/fanfare.v1.ActivityService/GetEventStatus", Requires(ReadDeliveries)),
    ("/fanfare.v1.ActivityService/ListErrors", Requires(ReadDeliveries)),
    ("/fanfare.v1.ActivityService/ListAuditRecords", Requires(ReadKeys)),
    ("/fanfare.v1.ApiKeyService/CreateApiKey", Requires(ChangeKeys)),
    ("/fanfare.v1.ApiKeyService/GetApiKey", Requires(ReadKeys)),
    ("/fanfare.v1.ApiKeyService/ListApiKeys", Requires(ReadKeys)),
    ("/fanfare.v1.ApiKeyService/RotateApiKey", Requires(ChangeKeys)),
    ("/fanfare.v1.ApiKeyService/RevokeApiKey", Requires(ChangeKeys)),
    ("/fanfare.v1.AccountService/CreateAccount", Requires(ChangeAccounts)),
    ("/fanfare.v1.AccountService/DeleteAccount", Requires(ChangeAccounts)),
    ("/fanfare.v1.AccountService/GetAccount", Requires(ReadAccounts)),
    ("/fanfare.v1.AccountService/ListAccounts", Requires(ReadAccounts)),
    ("/fanfare.v1.AccountService/GetAccountLimits", Requires(ReadAccounts)),
    ("/fanfare.v1.AccountService/UpdateAccountLimits", Requires(ChangeLimits)),
    ("/fanfare.v1.ClusterService/GetCluster", Requires(ReadCluster)),
    ("/fanfare.v1.ClusterService/ReplaceNode", Requires(ChangeCluster)),
    ("/fanfare.v1.ClusterService/DrainNode", Requires(ChangeCluster)),
    ("/fanfare.v1.ClusterService/UndrainNode", Requires(ChangeCluster)),
    ("/fanfare.v1.ClusterService/TransferLeadership", Requires(ChangeCluster)),
    ("/fanfare.v1.ClusterService/UpgradeCluster", Requires(ChangeCluster)),
    ("/grpc.health.v1.Health/Check", Anybody),
    ("/grpc.health.v1.Health/Watch", Anybody),
    ("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", Anybody),
    ("/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", Anybody),
];

/// Access to the method at `path`; none if the table does not list it.
pub(crate) fn of_method(path: &str) -> Option<Access> {
    METHODS.iter().find(|(method, _)| *method == path).map(|(_, access)| *access)
}

/// True if the table has methods of the service, such as `fanfare.v1.SinkService`.
pub(crate) fn serves(service: &str) -> bool {
    METHODS.iter().any(|(method, _)| method.split('/').nth(1) == Some(service))
}

pub(crate) fn allows(role: Role, permission: Permission) -> bool {
    ROLES.iter().any(|(listed, permissions)| *listed == role && permissions.contains(&permission))
}

/// Names of the roles that have `permission`, for people.
pub(crate) fn roles_with(permission: Permission) -> String {
    let roles = ROLES.iter().filter(|(_, permissions)| permissions.contains(&permission));
    roles.map(|(role, _)| role.name()).collect::<Vec<_>>().join(" or ")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use prost::Message;
    use prost_types::FileDescriptorSet;

    use super::*;

    /// Path of every method that the node serves, as its services describe themselves.
    fn served() -> BTreeSet<String> {
        let descriptors = [
            fanfare_proto::DESCRIPTORS,
            tonic_health::pb::FILE_DESCRIPTOR_SET,
            tonic_reflection::pb::v1::FILE_DESCRIPTOR_SET,
            tonic_reflection::pb::v1alpha::FILE_DESCRIPTOR_SET,
        ];
        let mut paths = BTreeSet::new();
        for descriptors in descriptors {
            for file in FileDescriptorSet::decode(descriptors).unwrap().file {
                for service in &file.service {
                    for method in &service.method {
                        paths.insert(format!("/{}.{}/{}", file.package(), service.name(), method.name()));
                    }
                }
            }
        }
        paths
    }

    #[test]
    fn every_method_of_every_service_has_one_row() {
        let served = served();
        assert!(served.contains("/fanfare.v1.PublisherService/Publish"), "{served:?}");
        let rows: Vec<String> = METHODS.iter().map(|(path, _)| (*path).to_owned()).collect();
        assert_eq!(rows.len(), rows.iter().collect::<BTreeSet<_>>().len(), "a method has two rows");
        assert_eq!(BTreeSet::from_iter(rows), served);
    }

    #[test]
    fn a_method_that_does_not_only_read_or_publish_is_a_change() {
        for (path, access) in METHODS {
            let Requires(permission) = access else { continue };
            let method = path.rsplit('/').next().unwrap();
            let passes = ["Get", "List", "Read", "Publish"].iter().any(|verb| method.starts_with(verb));
            assert_eq!(permission.is_change(), !passes, "{path}");
        }
    }

    /// Whoever may make a key gets all rights of that key.
    #[test]
    fn a_role_covers_another_only_with_all_its_permissions() {
        for (role, _) in ROLES {
            for (other, permissions) in ROLES {
                let has_all = permissions.iter().all(|permission| allows(*role, *permission));
                assert_eq!(role.covers(*other), has_all, "{} and {}", role.name(), other.name());
            }
        }
    }

    #[test]
    fn nothing_of_a_tenant_is_for_anybody() {
        for (path, access) in METHODS {
            assert_eq!(*access == Anybody, path.starts_with("/grpc."), "{path}");
        }
        assert_eq!(of_method("/fanfare.v1.PublisherService/Unknown"), None);
        assert_eq!(of_method("/fanfare.v1.PublisherService/publish"), None, "paths are case-sensitive");
    }
}
