//! A scheduler: launches the pending tasks of a framework, the largest first. With `--exit`, it ends
//! when none is left.
//!
//! `cargo run -p stoa-framework --example largest_first FRAMEWORK [--exit]`
#![allow(clippy::print_stdout, reason = "an example prints what it does")]

use std::cmp::Reverse;
use std::error::Error;

use stoa_framework::{AcceptRefusal, Driver, FrameworkScheduler, Round};

struct LargestFirst {
    exits: bool,
}

impl FrameworkScheduler for LargestFirst {
    fn schedule(&mut self, round: &mut Round<'_>) {
        let pending = &mut round.pending;
        pending.sort_by_cached_key(|unit| Reverse(unit.resources().get("cpus")));
        for unit in pending {
            if unit.first_fit(&mut round.offers).is_ok() {
                println!("launching {}", unit.name());
            }
        }
        if self.exits && round.pending.is_empty() {
            round.finish();
        }
    }

    fn on_refusal(&mut self, name: &str, refusal: &AcceptRefusal) {
        println!("{name} was refused, {:?}: {refusal}", refusal.cause);
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut args = std::env::args().skip(1);
    let framework = args
        .next()
        .ok_or("usage: largest_first FRAMEWORK [--exit]")?;
    let exits = args.any(|flag| flag == "--exit");
    let driver = Driver::connect(&framework).await?;
    Ok(driver.run(&mut LargestFirst { exits }).await?)
}
