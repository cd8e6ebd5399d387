//! The time and the CPU time of one job.

use std::time::{Duration, Instant};

use crate::process::{Server, cpu_time, cpu_time_of_exited_children};

pub(super) struct Cost {
    pub wall_ms: f64,
    /// The CPU time of the servers, and of any tool that the job has run.
    pub cpu_ms: f64,
}

impl Cost {
    pub async fn of(
        servers: &[Server],
        job: impl Future<Output = anyhow::Result<()>>,
    ) -> anyhow::Result<Self> {
        let cpu = || {
            let servers = servers.iter().map(|server| cpu_time(server.pid()));
            servers.chain([cpu_time_of_exited_children()]).sum::<anyhow::Result<Duration>>()
        };
        let cpu_before = cpu()?;
        let begun = Instant::now();

        job.await?;

        Ok(Self {
            wall_ms: begun.elapsed().as_secs_f64() * 1e3,
            cpu_ms: cpu()?.saturating_sub(cpu_before).as_secs_f64() * 1e3,
        })
    }
}
