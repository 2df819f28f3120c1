//! Quantities in the canonical form in which Kubernetes stores them.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use serde_json::Value;
use stoa_manifests::resources::{
    Milli, QuantityError, ResourceList, kubernetes_name, quantity_text,
};

/// Amounts by resource name.
pub(super) type Quantities = BTreeMap<String, Quantity>;

/// Returns the amount, or zero if it is invalid.
pub(super) fn amount(quantity: &Quantity) -> Milli {
    quantity.0.parse().unwrap_or_default()
}

/// Describes the first request or limit that is not a quantity, starting with its path. Kubernetes
/// rejects it while it decodes the object.
pub(super) fn find_malformed(value: &Value) -> Option<String> {
    if let Some(items) = value.as_array() {
        let mut numbered = items.iter().enumerate();
        return numbered.find_map(|(n, item)| Some(format!("[{n}]{}", find_malformed(item)?)));
    }
    value.as_object()?.iter().find_map(|(field, inner)| {
        if field != "requests" && field != "limits" {
            return Some(format!(".{field}{}", find_malformed(inner)?));
        }
        inner.as_object()?.iter().find_map(|(name, text)| {
            let error = text.as_str()?.parse::<Milli>().err()?;
            let is_number = matches!(
                error,
                QuantityError::Negative(_)
                    | QuantityError::TooPrecise(_)
                    | QuantityError::TooLarge(_)
            );
            (!is_number).then(|| format!(".{field}[{name}]: {error}"))
        })
    })
}

/// Rewrites each valid amount of a list.
pub(super) fn canonicalize_all(list: Option<&mut Quantities>) {
    list.into_iter()
        .flat_map(BTreeMap::values_mut)
        .for_each(canonicalize);
}

/// Rewrites a valid amount with the largest exact suffix of its own family, and rounds it up to a
/// thousandth: `0.5` becomes `500m`, and `1024Mi` becomes `1Gi`.
pub(super) fn canonicalize(quantity: &mut Quantity) {
    let text = &quantity.0;
    let amount = match text.parse::<Milli>() {
        Err(QuantityError::TooPrecise(_)) => round_up(text),
        parsed => parsed.ok(),
    };
    let Some(amount) = amount else { return };
    let has_exponent = text.contains(['e', 'E']) && text.ends_with(|c: char| c.is_ascii_digit());
    quantity.0 = if text.ends_with('i') && amount.floor() >= 1_024 {
        amount.bytes_text()
    } else if has_exponent {
        amount.text_with(["e-3", "", "e3", "e6", "e9", "e12", "e15"])
    } else {
        quantity_text("", amount)
    };
}

/// Returns a list of resources under the names that Kubernetes has for them.
pub(super) fn from_list(list: &ResourceList) -> Quantities {
    let exact = list.exact().unwrap_or_default();
    let named = exact.scalars().map(|(name, amount)| {
        let quantity = Quantity(quantity_text(name, amount));
        (kubernetes_name(name).to_owned(), quantity)
    });
    named.collect()
}

fn round_up(text: &str) -> Option<Milli> {
    let mut suffixes = [("m", 1.0), ("u", 1e-3), ("n", 1e-6), ("", 1e3)].into_iter();
    let (number, factor) =
        suffixes.find_map(|(suffix, factor)| Some((text.strip_suffix(suffix)?, factor)))?;
    Milli::new((number.parse::<f64>().ok()? * factor).ceil() as i64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn canonical_forms() {
        for (given, stored) in [
            ("0.5", "500m"),
            ("1000m", "1"),
            ("2000", "2k"),
            ("1024Mi", "1Gi"),
            ("1.5Gi", "1536Mi"),
            ("0.0001", "1m"),
            ("12e6", "12e6"),
            ("0.0", "0"),
            ("-1", "-1"),
            ("1 GB", "1 GB"),
        ] {
            let mut quantity = Quantity(given.to_owned());
            canonicalize(&mut quantity);
            assert_eq!(quantity.0, stored, "{given}");
        }
    }
}
