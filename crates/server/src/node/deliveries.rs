//! Deliveries and the writer of their logs, which start and stop together.

use std::time::Duration;

use fanfare_activity::{ActivityWriter, Recorder};
use fanfare_catalog::Catalog;
use fanfare_cluster::Directory;
use fanfare_delivery::{Delivery, DeliveryOptions, DeliveryParts};
use fanfare_environment::Environment;
use fanfare_sinks::Factory;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{config::Config, shutdown};

pub(super) struct RunningDeliveries {
    pub(super) delivery: Delivery,
    writer: TaskTracker,
    stop_writer: CancellationToken,
}

impl RunningDeliveries {
    pub(super) fn start(
        config: &Config,
        options: DeliveryOptions,
        catalog: &Catalog,
        directory: &Directory,
        sinks: &Factory,
        environment: &Environment,
    ) -> Self {
        let parts = DeliveryParts {
            catalog: catalog.clone(),
            directory: directory.clone(),
            sinks: sinks.clone(),
            recorder: Recorder::new(config.activity.budget()),
            environment: environment.clone(),
        };
        let DeliveryParts { catalog, directory, recorder, environment, .. } = parts.clone();
        let (writer, stop_writer) = (TaskTracker::new(), CancellationToken::new());
        writer.spawn(ActivityWriter { recorder, catalog, directory, environment }.run(stop_writer.clone()));
        writer.close();
        Self { delivery: Delivery::start(parts, options), writer, stop_writer }
    }

    /// Lets running requests end, and then writes their records.
    pub(super) async fn stop(&self, drain_timeout: Duration) {
        shutdown::drain(&self.delivery, drain_timeout).await;
        self.stop_writer.cancel();
        self.writer.wait().await;
    }
}
