//! Stands in for the reconciler's I/O around the planner: the annotations that it reads and writes, and its dry runs.

use operator::plan::admission::replacements;
use operator::plan::copies::moved_voter;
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
        let mut constraints = Constraints { failures: failures.clone(), ..self.constraints(world) };
        constraints.apply(world);
        self.annotate(world, &constraints);

        for pod in replacements(world, &decide(world, &constraints), degraded) {
            if constraints.add_dry_run(&pod.name, self.dry_run(&pod)) {
                self.pods.get_mut(&pod.name).expect("it has the record").rejected = None;
            }
        }
        (decide(world, &constraints), constraints)
    }

    fn constraints(&self, world: &World) -> Constraints {
        let mut constraints = Constraints::default();

        for member in &world.members {
            let name = &member.name;
            constraints.fallbacks.extend(self.fallback(name).map(|_| name.clone()));

            if let Some((template, message)) = self.pods.get(name).and_then(|pod| pod.rejected.clone())
                && template == self.wanted_template()
            {
                constraints.recorded_rejections.insert(name.clone(), message);
            }

            let stored =
                world.peer(member).and(self.serving()).map(|cluster| self.clusters[cluster].namespace);
            let namespace = stored.or_else(|| self.volumes.get(name)?.namespace);
            if let Some(other) = namespace.filter(|namespace| *namespace != self.namespace) {
                constraints.origins.insert(name.clone(), other.to_string());
            }
        }
        constraints
    }

    fn annotate(&mut self, world: &World, constraints: &Constraints) {
        let Some(cluster) = self.serving() else { return };
        if moved_voter(world, constraints).is_some() {
            self.clusters[cluster].namespace = self.namespace;
        }

        for member in world.members.iter().filter(|member| world.peer(member).is_some()) {
            if let Some(disk) = self.volumes.get_mut(&member.name) {
                disk.namespace = Some(self.clusters[cluster].namespace);
            }

            let template = member.pod.as_ref().map(|pod| pod.template.clone());
            if world.serves(member) && template == self.noted.template {
                self.records.get_mut(&member.name).expect("it exists").last_template = template;
            }
        }
    }
}
