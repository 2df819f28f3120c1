//! Tests of where the agent's rule goes, and of what is reported.

use super::RuleEdit::{Append, Delete, InsertBefore};
use super::*;
use crate::nftables::expressions::services::reject_with_reset;
use crate::nftables::expressions::{self as nft, NftVerdict};

/// A word that is not listed here is a jump.
fn rule((word, handle): (&str, u64)) -> ForeignRule {
    let some = || nft::iifname("eth0", true);
    let parts = match word {
        "allow" | "allow-stoa" | "own" | "other" => vec![some(), accept()],
        "ban" => vec![some(), nft::drop()],
        "return" => vec![some(), nft::verdict(NftVerdict::Return)],
        "reset" => vec![nft::protocol_is(6), reject_with_reset()],
        "drop" => vec![nft::drop()],
        chain => vec![nft::verdict(NftVerdict::Jump(chain))],
    };
    ForeignRule {
        handle,
        effect: ruleset::read_effect(&parts.concat().concat()).unwrap_or(RuleEffect::Specific),
        agent: matches!(word, "own" | "other").then(|| word.to_owned()),
        mentions_stoa: matches!(word, "own" | "other" | "allow-stoa"),
    }
}

fn table(drops: bool, rules: &str) -> ForeignTable {
    let mut table = ForeignTable {
        name: "filter".to_owned(),
        chains: vec![ForeignChain {
            name: "base".to_owned(),
            hook: NetfilterHook::Input,
            priority: 0,
            drops,
        }],
        ..ForeignTable::default()
    };
    for (chain, words) in [
        ("base", rules),
        ("closed", "allow drop"),
        ("check", "return drop"),
        ("loop", "loop"),
    ] {
        let rules = words.split_whitespace().zip(0_u64..).map(rule);
        table.rules.insert(chain.to_owned(), rules.collect());
    }
    table
}

#[test]
fn the_rule_replaces_only_the_default_of_a_chain() {
    for (drops, rules, expected) in [
        (true, "", vec![Append]),
        (true, "allow ban", vec![Append]),
        (true, "check allow reset empty", vec![InsertBefore(2)]),
        (true, "allow own other empty", vec![]),
        (true, "own ban", vec![Delete(0), Append]),
        (true, "other own own", vec![Delete(2)]),
        (false, "ban check loop", vec![]),
        (false, "other own", vec![Delete(1)]),
        (false, "ban drop allow", vec![InsertBefore(1)]),
        (false, "ban closed own", vec![Delete(2), InsertBefore(1)]),
    ] {
        let table = table(drops, rules);
        assert_eq!(
            table.edits(&table.chains[0], "own", true),
            expected,
            "{rules}"
        );
    }
    let shared = table(true, "other own");
    assert_eq!(shared.edits(&shared.chains[0], "own", false), [Delete(1)]);
}

#[test]
fn a_chain_that_gets_no_rule_is_reported_with_its_command() {
    assert_eq!(table(true, "").problem(true), None);
    assert_eq!(table(false, "ban").problem(false), None);
    assert_eq!(table(true, "allow-stoa").problem(false), None);
    let remedy = table(true, "other").problem(false).unwrap().remedy;
    assert!(remedy.contains(r#"`nft 'insert rule ip filter base iifname "stoa*" accept; "#));
    assert!(remedy.ends_with("base udp dport 8473 accept'`"));
    let owned = ForeignTable {
        name: "firewalld".to_owned(),
        is_owned: true,
        ..table(false, "closed")
    };
    let remedy = owned.problem(true).unwrap().remedy;
    assert!(remedy.contains(&format!("--zone=trusted --add-source={POD_RANGE}")));
    assert_eq!(edit_rules(&[owned], 1, "own", true), None);
}

#[test]
fn legacy_iptables_is_reported_until_it_mentions_stoa() {
    let docker = "*filter\n:INPUT ACCEPT [0:0]\n:FORWARD DROP [0:0]\n";
    let remedy = legacy_problem(docker).unwrap().remedy;
    assert!(remedy.contains("-I FORWARD -o stoa+") && !remedy.contains("INPUT"));
    assert_eq!(
        legacy_problem(&format!("{docker}-A FORWARD -i stoa+ -j ACCEPT\n")),
        None
    );
    assert_eq!(legacy_problem(&docker.replace("DROP", "ACCEPT")), None);
}
