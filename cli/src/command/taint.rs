//! `stoa taint`.

use k8s_openapi::api::core::v1::Taint;
use serde_json::{Value, json};
use stoa_manifests::names;

use super::selection::{self, SelectorFlags, TAINT_EFFECTS};
use super::write::WriteFlags;
use crate::cluster::decode;
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult};

/// Flags of `taint`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// `node NAME...` or `agent NAME...`, then KEY[=VALUE]:EFFECT to add and KEY[:EFFECT]- to remove
    #[arg(required = true, value_name = "KIND[/NAME] TAINT")]
    words: Vec<String>,
    /// Replace a taint that has the same key and effect
    #[arg(long)]
    overwrite: bool,
    #[command(flatten)]
    selector: SelectorFlags,
    #[command(flatten)]
    write: WriteFlags,
    #[command(flatten)]
    connect: ConnectionFlags,
}

/// The taints to add and to remove. A removal without an effect removes all taints of its key.
#[derive(Debug, Default)]
struct TaintChanges {
    added: Vec<Taint>,
    removed: Vec<Taint>,
}

/// Runs `taint`.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let (words, changes) = selection::split_at_changes(&args.words);
    let changes = TaintChanges::parse(changes)?;
    let verb = match (changes.added.is_empty(), changes.removed.is_empty()) {
        (true, _) => "untainted",
        (false, true) if !args.overwrite => "tainted",
        (false, _) => "modified",
    };
    let connect = args.connect.or(outer);
    let selected = args.selector.args(words).objects(&connect).await?;
    let updates = selected.for_each(async |cluster, target| {
        let problem = |text: String| CliError::new(format!("{} {text}", target.label()));
        if !matches!(&*target.kind.kind, "Node" | "Agent") {
            return Err(problem("is neither a node nor an agent".to_owned()));
        }
        let edit = |object: &mut Value| {
            let taints = &mut object["spec"]["taints"];
            let old = decode::<Option<_>>(taints)?.unwrap_or_default();
            *taints = json!(changes.apply(old, args.overwrite).map_err(problem)?);
            Ok(())
        };
        args.write
            .update(cluster, target, ("stoa-taint", verb), edit)
            .await
    });
    updates.await
}

impl TaintChanges {
    fn parse(words: &[String]) -> CliResult<Self> {
        let usage = |text: String| {
            CliError::usage(text).hint(format!(
                "use KEY[=VALUE]:EFFECT to add a taint, or KEY[:EFFECT]- to remove it; EFFECT is one of {}",
                TAINT_EFFECTS.join(", ")
            ))
        };
        if words.is_empty() {
            return Err(usage("no valid taint specified".to_owned()));
        }
        let mut changes = Self::default();
        for word in words {
            let removal = word.strip_suffix('-');
            let text = removal.unwrap_or(word);
            let (pair, effect) = text.split_once(':').unwrap_or((text, ""));
            let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
            if !TAINT_EFFECTS.contains(&effect) && (removal.is_none() || text != key) {
                return Err(usage(format!("{word:?} has no valid effect")));
            }
            if let Some(problem) = names::label_key(key).or_else(|| names::label_value(value)) {
                return Err(usage(format!("{word:?} is not a valid taint: {problem}")));
            }
            let taint = Taint {
                key: key.to_owned(),
                value: (!value.is_empty()).then(|| value.to_owned()),
                effect: effect.to_owned(),
                time_added: None,
            };
            let mut earlier = changes.added.iter().chain(&changes.removed);
            if earlier.any(|other| covers(other, &taint) || covers(&taint, other)) {
                return Err(CliError::usage(format!("{key:?} is specified twice")));
            }
            match removal {
                Some(_) => changes.removed.push(taint),
                None => changes.added.push(taint),
            }
        }
        Ok(changes)
    }

    /// Returns the new taints, or what is wrong with the object that has the `old` ones.
    fn apply(&self, mut old: Vec<Taint>, overwrite: bool) -> Result<Vec<Taint>, String> {
        let exists = |change: &&Taint| old.iter().any(|taint| covers(change, taint));
        if let Some(Taint { key, .. }) = self.removed.iter().find(|change| !exists(change)) {
            return Err(format!("has no such taint with the key {key:?}"));
        }
        if !overwrite && let Some(Taint { key, effect, .. }) = self.added.iter().find(exists) {
            return Err(format!(
                "already has the taint {key}:{effect}: pass --overwrite to replace it"
            ));
        }
        old.retain(|taint| {
            !self
                .added
                .iter()
                .chain(&self.removed)
                .any(|it| covers(it, taint))
        });
        Ok([self.added.clone(), old].concat())
    }
}

/// Returns true if a change replaces or removes a taint.
fn covers(change: &Taint, taint: &Taint) -> bool {
    change.key == taint.key && (change.effect.is_empty() || change.effect == taint.effect)
}
