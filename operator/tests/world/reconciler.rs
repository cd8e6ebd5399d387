//! Stands in for the reconciler's I/O around the planner: the annotations that it reads and writes, and its dry runs.
//! Every decision is made by the functions that the reconciler calls.

use operator::plan::admission::{ends_rejection, replacements};
use operator::plan::origins::{Origins, Update, VolumeOrigin};
use operator::plan::{Constraints, Failures, Next, World, decide};

use super::Sim;

impl Sim {
    /// `degraded` is the last reason of that condition.
    pub(super) fn decide(
        &mut self,
        world: &mut World,
        failures: &Failures,
        degraded: &str,
    ) -> (Next, Constraints) {
        let origins = self.origins();
        let mut constraints = Constraints::new(world, &origins);
        constraints.failures = failures.clone();
        constraints.apply(world);

        for update in origins.updates(world, &constraints) {
            self.record_origin(update);
        }

        for pod in replacements(world, &decide(world, &constraints), degraded) {
            let result = self.dry_run();
            if result.is_ok() && ends_rejection(world, &pod.name) {
                self.pods.get_mut(&pod.name).expect("it has the record").rejected = None;
            }
            constraints.add_dry_run(&pod.name, result, |_| self.quota_held(&pod.stopped));
        }
        (decide(world, &constraints), constraints)
    }

    fn origins(&self) -> Origins {
        let cluster = self.serving().map(|cluster| &self.clusters[cluster]);
        let in_peer_urls = cluster
            .iter()
            .flat_map(|cluster| cluster.peers.keys().map(|id| (*id, cluster.namespace.to_string())));

        let volumes = self.volumes.iter().map(|(name, disk)| {
            let recorded = disk.namespace.map(|namespace| namespace.to_string());
            let of_original = disk.original.map(|namespace| namespace.to_string());
            (name.clone(), VolumeOrigin { recorded, of_original })
        });

        Origins {
            namespace: self.namespace.to_string(),
            in_peer_urls: in_peer_urls.collect(),
            volumes: volumes.collect(),
        }
    }

    fn record_origin(&mut self, update: Update) {
        match update {
            Update::PeerUrl { .. } => {
                let cluster = self.serving().expect("its member list was read");
                self.clusters[cluster].namespace = self.namespace;
            }
            Update::Volume { name, namespace } => {
                let namespace = namespace.map(|namespace| namespace.parse().expect("it is a number"));
                self.volumes.get_mut(&name).expect("it exists").namespace = namespace;
            }
        }
    }
}
