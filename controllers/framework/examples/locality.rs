//! Runs each task on the agent in its label `data`, or anywhere once none could for 20 seconds.

use stoa_framework::jiff::Timestamp;
use stoa_framework::{Driver, DriverError, FrameworkScheduler, ResourceExt, Round};

#[derive(Default)]
struct Locality {
    stalled_since: Option<Timestamp>,
}

impl FrameworkScheduler for Locality {
    fn schedule(&mut self, round: &mut Round<'_>) {
        let since = *self.stalled_since.get_or_insert(round.now());
        self.stalled_since.take_if(|_| round.pending.is_empty());
        for unit in &round.pending {
            let launch = unit.best_fit_by(&mut round.offers, |task, offer| {
                (task.labels().get("data")? == &offer.spec().agent).then_some(1.0)
            });
            match launch {
                Ok(()) => self.stalled_since = None,
                Err(_) => round.wait(unit, "waits for the agent that has its data"),
            }
        }
        if self.stalled_since.is_some() && round.now().duration_since(since).as_secs() >= 20 {
            for unit in &round.pending {
                unit.best_fit(&mut round.offers).ok();
            }
        }
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), DriverError> {
    let driver = Driver::connect("mine").await?;
    driver.run(&mut Locality::default()).await
}
