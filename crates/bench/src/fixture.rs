//! Creates the resources that a run needs and deletes them afterwards. Resources that already existed are kept.

use fanfare_client::{Client, Options};
use fanfare_proto::v1::{self, sink::Kind};
use tonic::{Code, Status};

use crate::{Error, payload, print_status};

/// The resources that a run created, in creation order.
#[derive(Debug)]
pub(crate) struct Fixture {
    client: Client,
    created: Vec<Created>,
}

#[derive(Debug)]
enum Created {
    Account(String),
    Schema(String),
    EventType(String),
    Sink(String),
    Subscription(String),
}

impl Fixture {
    pub(crate) fn new(client: Client) -> Self {
        Self { client, created: Vec::new() }
    }

    /// Runs the measurement until it ends or is interrupted, then deletes the resources that it created.
    pub(crate) async fn around<T>(
        options: &Options,
        measure: impl AsyncFnOnce(&mut Self) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut fixture = Self::new(Client::connect(options.clone()).await?);
        let measured = tokio::select! {
            biased;
            _ = tokio::signal::ctrl_c() => Err(interrupted()),
            measured = measure(&mut fixture) => measured,
        };
        fixture.remove().await;
        measured
    }

    /// Creates an account and returns a client with an admin key. Deleting the account also deletes its resources.
    pub(crate) async fn account(&mut self, name: String) -> Result<Client, Error> {
        let (attempted, client) = ("create account", &self.client);
        let failed = |status| Error::request(attempted, &status);
        let account = Some(v1::Account { name, ..v1::Account::default() });
        let request = client.request(v1::CreateAccountRequest { account, request_id: Client::request_id() });
        let created = client.accounts().create_account(request).await.map_err(failed)?.into_inner();
        let account_id = created.account.ok_or_else(|| Error::incomplete(attempted))?.id;
        self.created.push(Created::Account(account_id.clone()));
        let api_key = Some(v1::ApiKey { role: v1::Role::Admin.into(), account_id, ..v1::ApiKey::default() });
        let request = client.request(v1::CreateApiKeyRequest { api_key, request_id: Client::request_id() });
        let created = client.api_keys().create_api_key(request).await.map_err(failed)?.into_inner();
        client.with_key(&created.secret).map_err(|_| Error::incomplete(attempted))
    }

    /// Excludes the resources created so far from cleanup.
    pub(crate) fn leave(&mut self) {
        self.created.clear();
    }

    /// Creates the payload schema, unless a schema with this ID already exists.
    pub(crate) async fn schema(&mut self, id: &str) -> Result<(), Error> {
        let schema = v1::Schema {
            id: id.to_owned(),
            description: "Created by fanfare bench".to_owned(),
            document: payload::SCHEMA.to_owned(),
            ..v1::Schema::default()
        };
        let request = v1::CreateSchemaRequest { schema: Some(schema), request_id: Client::request_id() };
        let response = self.client.schemas().create_schema(self.client.request(request)).await;
        let created = Created::Schema(id.to_owned());
        self.keep("create schema", created, response.map(drop))
    }

    pub(crate) async fn event_type(&mut self, name: &str, schema_id: &str) -> Result<(), Error> {
        let event_type = v1::EventType {
            name: name.to_owned(),
            description: "Created by fanfare bench".to_owned(),
            schema_id: schema_id.to_owned(),
            ..v1::EventType::default()
        };
        let request =
            v1::CreateEventTypeRequest { event_type: Some(event_type), request_id: Client::request_id() };
        let response = self.client.event_types().create_event_type(self.client.request(request)).await;
        self.keep("create event type", Created::EventType(name.to_owned()), response.map(drop))
    }

    /// Creates a webhook sink for `url` and subscribes it to the event type. Returns the subscription's ID.
    pub(crate) async fn subscription(
        &mut self,
        event_type: &str,
        url: &str,
        batch: bool,
    ) -> Result<String, Error> {
        let sink_id = self.sink(url, batch).await?;
        self.subscribe(event_type, sink_id).await
    }

    pub(crate) async fn sink(&mut self, url: &str, batch: bool) -> Result<String, Error> {
        let webhook = v1::WebhookSink {
            destination: url.to_owned(),
            batch_events: batch,
            ..v1::WebhookSink::default()
        };
        let sink = v1::Sink { kind: Some(Kind::Webhook(webhook)), ..v1::Sink::default() };
        let request =
            self.client.request(v1::CreateSinkRequest { sink: Some(sink), request_id: Client::request_id() });
        let response = self.client.sinks().create_sink(request).await;
        let response = response.map_err(|status| Error::request("create sink", &status))?.into_inner();
        let sink_id = response.sink.ok_or_else(|| Error::incomplete("create sink"))?.id;
        self.created.push(Created::Sink(sink_id.clone()));
        Ok(sink_id)
    }

    pub(crate) async fn subscribe(&mut self, event_type: &str, sink_id: String) -> Result<String, Error> {
        let version = Some(v1::selector::Version::AsPublished(()));
        let selectors = vec![v1::Selector { r#type: event_type.to_owned(), version }];
        let subscription = v1::Subscription { sink_id, selectors, ..v1::Subscription::default() };
        let request = v1::CreateSubscriptionRequest {
            subscription: Some(subscription),
            request_id: Client::request_id(),
        };
        let response = self.client.subscriptions().create_subscription(self.client.request(request)).await;
        let attempted = "create subscription";
        let response = response.map_err(|status| Error::request(attempted, &status))?.into_inner();
        let id = response.subscription.ok_or_else(|| Error::incomplete(attempted))?.id;
        self.created.push(Created::Subscription(id.clone()));
        Ok(id)
    }

    /// Deletes the created resources, newest first. Failures are reported on stderr.
    pub(crate) async fn remove(self) {
        for created in self.created.into_iter().rev() {
            let removed = remove(&self.client, &created).await;
            if let Err(status) = removed {
                print_status(&format!("could not delete {created:?}: {:?}", status.message()));
            }
        }
    }

    fn keep(&mut self, attempted: &str, created: Created, response: Result<(), Status>) -> Result<(), Error> {
        match response {
            Ok(()) => self.created.push(created),
            Err(status) if status.code() == Code::AlreadyExists => {}
            Err(status) => return Err(Error::request(attempted, &status)),
        }
        Ok(())
    }
}

/// Returns the error for a run that was interrupted with Ctrl-C.
pub(crate) fn interrupted() -> Error {
    Error::failed("interrupted", "")
}

async fn remove(client: &Client, created: &Created) -> Result<(), Status> {
    match created {
        Created::Account(id) => {
            let request = client.request(v1::DeleteAccountRequest {
                id: id.clone(),
                discard_pending: true,
                dry_run: false,
            });
            client.accounts().delete_account(request).await.map(drop)
        }
        Created::Schema(id) => {
            let request = client.request(v1::DeleteSchemaRequest { id: id.clone(), etag: String::new() });
            client.schemas().delete_schema(request).await.map(drop)
        }
        Created::EventType(name) => {
            let request =
                client.request(v1::DeleteEventTypeRequest { name: name.clone(), etag: String::new() });
            client.event_types().delete_event_type(request).await.map(drop)
        }
        Created::Sink(id) => {
            let request = client.request(v1::DeleteSinkRequest { id: id.clone(), etag: String::new() });
            client.sinks().delete_sink(request).await.map(drop)
        }
        Created::Subscription(id) => {
            let request =
                client.request(v1::DeleteSubscriptionRequest { id: id.clone(), etag: String::new() });
            client.subscriptions().delete_subscription(request).await.map(drop)
        }
    }
}
