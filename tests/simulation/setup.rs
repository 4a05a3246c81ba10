//! The simulation's accounts, sinks and subscriptions. They are created at the first startup and reused afterwards.

use fanfare_catalog::{NewKey, Role, Tenant};
use fanfare_control::{
    Control, ControlError, EventTypeSettings, ListRequest, Selector, SelectorVersion, SinkSettings,
    SubscriptionSettings,
};
use fanfare_model::{DeliverySettings, StartAt};
use fanfare_node::Node;
use fanfare_proto::v1::{WebhookSink, sink::Kind};
use parking_lot::Mutex;

use crate::{
    event::{ACCOUNTS, EventName, TYPES},
    node::PARTITIONS,
    receiver::HOST,
};

/// Smaller than the delivery window, so that the events of one key can span several batches.
const BATCH_EVENTS_MAX: u32 = 6;

/// A subscription's URL path, account and event types.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Route {
    pub(crate) path: &'static str,
    pub(crate) account: u32,
    types: &'static [&'static str],
    /// Whether events are sent in batches, which the receiver accepts or rejects as a whole.
    batch_events: bool,
    /// The sink's limit on concurrent requests.
    pub(crate) concurrency_max: Option<u32>,
    requests_per_second_max: Option<u32>,
}

pub(crate) const ROUTES: [Route; 4] = [
    Route::new("/all", 0),
    Route { types: &[TYPES[0]], batch_events: true, ..Route::new("/placed", 0) },
    Route { concurrency_max: Some(2), ..Route::new("/other", 1) },
    Route { batch_events: true, requests_per_second_max: Some(100), ..Route::new("/third", 2) },
];

impl Route {
    const fn new(path: &'static str, account: u32) -> Self {
        Self {
            path,
            account,
            types: &TYPES,
            batch_events: false,
            concurrency_max: None,
            requests_per_second_max: None,
        }
    }

    pub(crate) fn of(path: &str) -> Option<Self> {
        ROUTES.into_iter().find(|route| route.path == path)
    }

    /// Returns `true` if the event's account and type match the subscription.
    pub(crate) fn matches(self, name: EventName) -> bool {
        self.account == name.account && self.types.contains(&name.event_type())
    }
}

/// A route and the ID of its subscription.
#[derive(Clone, Debug)]
pub(crate) struct RoutedSubscription {
    pub(crate) route: Route,
    pub(crate) id: String,
}

pub(crate) struct Account {
    pub(crate) number: u32,
    pub(crate) tenant: Tenant,
    /// The partition that holds the account's events.
    pub(crate) partition: u16,
    pub(crate) subscriptions: Vec<RoutedSubscription>,
}

impl Account {
    /// Creates any missing accounts and resources. `keys` holds the known API keys, indexed by account number.
    pub(crate) async fn ensure_all(node: &Node, keys: &Mutex<Vec<NewKey>>) -> anyhow::Result<Vec<Self>> {
        let mut accounts: Vec<Self> = Vec::new();
        for number in 0..ACCOUNTS {
            let account = Self::ensure(node, number, keys).await?;
            let shares = accounts.iter().any(|other| other.partition == account.partition);
            anyhow::ensure!(
                shares == (number >= PARTITIONS.into()),
                "accounts must share a partition only when no partition is unused"
            );
            accounts.push(account);
        }
        Ok(accounts)
    }

    async fn ensure(node: &Node, number: u32, keys: &Mutex<Vec<NewKey>>) -> anyhow::Result<Self> {
        let key = keys.lock().get(number as usize).cloned();
        let key = match key {
            Some(key) => key,
            None => {
                let key = other_account(node, number).await?;
                keys.lock().push(key.clone());
                key
            }
        };
        if number == 0 {
            node.catalog.bootstrap("simulated", &key).await?;
        }
        let control = &node.control;
        let tenant = control
            .authenticator()
            .authenticate(key.text.expose())
            .ok_or_else(|| anyhow::anyhow!("the account's key is not known"))?;
        for name in TYPES {
            if control.event_type(tenant, name).is_err() {
                let description = String::new();
                let settings = EventTypeSettings {
                    name: name.to_owned(),
                    description,
                    schema: None,
                    status: None,
                    is_system: false,
                    sink_kinds: [].into(),
                };
                control.create_event_type(tenant, settings).await?;
            }
        }
        let mut subscriptions = Vec::new();
        for route in ROUTES.into_iter().filter(|route| route.account == number) {
            let id = subscription(control, tenant, route).await?;
            subscriptions.push(RoutedSubscription { route, id });
        }
        let view = node.catalog.view();
        let view = view.account(tenant.account()).ok_or_else(|| anyhow::anyhow!("the account is gone"))?;
        let [partition] = view.account.shard.partitions[..] else {
            anyhow::bail!("the events of an account go to {:?}", view.account.shard.partitions);
        };
        Ok(Self { number, tenant, partition, subscriptions })
    }
}

/// Creates an API key for an account other than the first, and the account itself if necessary. After a crash, the
/// account may exist without a known key.
async fn other_account(node: &Node, number: u32) -> anyhow::Result<NewKey> {
    let name = format!("account {number}");
    let view = node.catalog.view();
    let found = view.accounts.values().find(|found| found.account.name == name);
    let id = match found {
        Some(found) => found.account.id,
        None => node.catalog.create_account(&name).await?.id,
    };
    let key = NewKey::generate(&**node.host.environment().random(), Role::Admin);
    node.catalog.create_key(id, &key).await?;
    Ok(key)
}

async fn subscription(control: &Control, tenant: Tenant, route: Route) -> Result<String, ControlError> {
    let subscriptions = control.list_subscriptions(tenant, &ListRequest { after: None, limit: 100 })?;
    if let Some(found) = subscriptions.items.iter().find(|found| found.subscription.description == route.path)
    {
        return Ok(found.subscription.id.to_string());
    }
    let sinks = control.list_sinks(tenant, &ListRequest { after: None, limit: 100 })?;
    let sink = match sinks.items.iter().find(|sink| sink.description == route.path) {
        Some(sink) => sink.clone(),
        None => control.create_sink(tenant, sink_settings(route, 0)).await?,
    };
    let selectors = route
        .types
        .iter()
        .map(|name| Selector { event_type: (*name).to_owned(), version: SelectorVersion::AsPublished });
    let settings = SubscriptionSettings {
        name: None,
        description: route.path.to_owned(),
        sink_id: sink.id.to_string(),
        selectors: selectors.collect(),
        includes_subaccounts: false,
        drains_old_sink: false,
    };
    Ok(control.create_subscription(tenant, settings, StartAt::Earliest).await?.subscription.id.to_string())
}

/// Returns the settings for sink `number` of a route. The sinks of a route differ only in the URL's query.
pub(crate) fn sink_settings(route: Route, number: u32) -> SinkSettings {
    SinkSettings {
        name: None,
        description: route.path.to_owned(),
        kind: Some(Kind::Webhook(WebhookSink {
            destination: format!("http://{HOST}{}?sink={number}", route.path),
            batch_events: route.batch_events,
            batch_events_max: BATCH_EVENTS_MAX,
            ..WebhookSink::default()
        })),
        delivery: DeliverySettings {
            timeout_ms: Some(1_000),
            concurrency_max: route.concurrency_max,
            requests_per_second_max: route.requests_per_second_max,
            ..DeliverySettings::default()
        },
    }
}
