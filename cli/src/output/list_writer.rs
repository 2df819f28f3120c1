//! Prints a List as YAML or JSON, one item at a time.

use serde_json::{Value, json};

use super::OutputFormat;
use super::format::list;
use crate::exit::{CliError, CliResult};

/// Stands for the items of a List, to find the text around them.
const PLACEHOLDER: &str = "placeholder";

/// A List that is being printed.
#[derive(Debug)]
pub(crate) struct ListWriter<'a> {
    form: &'a OutputFormat,
    /// The text before the first item, and after the last.
    head: String,
    tail: String,
    has_items: bool,
}

impl<'a> ListWriter<'a> {
    /// `form` is YAML or JSON.
    pub(crate) fn new(form: &'a OutputFormat) -> Self {
        let text = form.render(&list(&[json!(PLACEHOLDER)]), "");
        let (before, after) = text.split_once(PLACEHOLDER).unwrap_or_default();
        Self {
            form,
            head: before.trim_end_matches(|c| c != '\n').to_owned(),
            tail: after.trim_start_matches(|c| c != '\n').to_owned(),
            has_items: false,
        }
    }

    /// Prints the next item.
    pub(crate) fn push(&mut self, item: Value) -> CliResult {
        super::make_private_for(&item)?;
        // In a List of its own, the item gets the indentation that it has among the others.
        let mut own = list(&[]);
        own["items"] = vec![item].into();
        let text = self.form.render(&own, "");
        let text = text.strip_prefix(&self.head);
        let text = text.and_then(|text| text.strip_suffix(&self.tail));
        let text = text.ok_or_else(|| CliError::new("cannot format an item of the list"))?;

        let before = if !std::mem::replace(&mut self.has_items, true) {
            self.head.as_str()
        } else if matches!(self.form, OutputFormat::Json(_)) {
            ",\n"
        } else {
            "\n"
        };
        super::raw(format!("{before}{text}").as_bytes())
    }

    /// Ends the List.
    pub(crate) fn finish(self) -> CliResult {
        if self.has_items {
            super::raw_line(&self.tail)
        } else {
            self.form.print(&list(&[]), "")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stdio::HeldOutput;

    #[tokio::test]
    async fn a_list_is_the_same_as_if_printed_at_once() {
        let items = [
            json!({"data": {"text": "kind: List\nitems:\n\n"}, "metadata": {"managedFields": []}}),
            json!({"items": [PLACEHOLDER], "z": "a\nb\n\n"}),
        ];
        for word in ["yaml", "json"] {
            let form: OutputFormat = word.parse().unwrap();
            for count in 0..=items.len() {
                let output = HeldOutput::default();
                let print = async {
                    let mut writer = ListWriter::new(&form);
                    for item in &items[..count] {
                        writer.push(item.clone())?;
                    }
                    writer.finish()
                };
                output.clone().capture(print).await.unwrap();
                assert_eq!(
                    output.text(),
                    form.render(&list(&items[..count]), "") + "\n"
                );
            }
        }
    }
}
