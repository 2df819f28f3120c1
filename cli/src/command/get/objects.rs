//! Prints objects in any format but the server's tables. Names, YAML and JSON are printed as they arrive.
//! What needs the whole list, such as an order or a template, keeps only the objects' text.

use serde_json::Value;
use stoa_manifests::codec;
use stoa_manifests::jsonpath::LazyList;

use super::format::{GetFormat, sort_key, sorted, with_type_meta};
use super::{Args, TargetReader};
use crate::cluster::{ACCEPT_METADATA, ClusterConnection, JSON};
use crate::exit::{CliResult, PartialFailure};
use crate::kinds::DiscoveredKind;
use crate::output::list_writer::ListWriter;
use crate::output::{self, Grid, OutputFormat};
use crate::selection::ResourceArg;

/// An object that is not decoded yet.
struct ObjectText<'a> {
    kind: &'a DiscoveredKind,
    json: String,
}

/// Where the objects go.
enum ObjectPrinter<'a> {
    /// Each is printed alone, or becomes a row.
    Each(Grid),
    List(ListWriter<'a>),
    /// They wait for a template that applies to their List.
    Template(Vec<ObjectText<'a>>),
}

pub(super) async fn print(
    cluster: &ClusterConnection,
    args: &Args,
    targets: &[ResourceArg],
    form: &GetFormat,
    failure: &mut PartialFailure,
) -> CliResult {
    let is_one_object = matches!(targets, [ResourceArg { name: Some(_), .. }]);
    let mut printer = ObjectPrinter::new(args, form, is_one_object);
    let mut kinds = targets.iter().map(|target| &*target.kind.kind);
    let first_kind = kinds.next();
    // The file must be private before it has any content.
    if matches!(printer, ObjectPrinter::List(_))
        && first_kind != Some("Secret")
        && kinds.any(|kind| kind == "Secret")
    {
        output::make_private()?;
    }

    let order = args.sort_by.as_ref();
    let needs_only_names = matches!(form, GetFormat::Common(OutputFormat::Name))
        && order.is_none()
        && targets.iter().all(|target| target.name.is_none());
    let reader = TargetReader {
        cluster,
        args,
        accept: if needs_only_names {
            ACCEPT_METADATA
        } else {
            JSON
        },
    };
    let mut is_empty = true;
    let mut unsorted = Vec::new();
    let read = reader.read(targets, failure, |kind, page| {
        for json in page.texts().map(str::to_owned) {
            is_empty = false;
            let object = ObjectText { kind, json };
            match order {
                Some(_) => unsorted.push((sort_key(order, &object.decode()), object)),
                None => printer.push(form, object)?,
            }
        }
        Ok(())
    });
    read.await?;
    if is_empty && args.ignore_not_found {
        return Ok(());
    }

    for object in sorted(order, unsorted)? {
        printer.push(form, object)?;
    }
    printer.finish(form, is_one_object)
}

impl ObjectText<'_> {
    fn decode(&self) -> Value {
        with_type_meta(codec::from_str(&self.json).unwrap_or_default(), self.kind)
    }
}

impl<'a> ObjectPrinter<'a> {
    fn new(args: &Args, form: &'a GetFormat, is_one_object: bool) -> Self {
        // As in kubectl, standard input and a directory give a List, even of one object. Only a
        // template that would find nothing in that List gets the object.
        let mut files = args.manifests.files.iter();
        let is_stream = files.any(|file| file.as_os_str() == "-" || file.is_dir());
        let prints_each = match form {
            GetFormat::Common(OutputFormat::Name) | GetFormat::Columns(_) => true,
            GetFormat::Template(Some(template)) if template.is_for_one_object() => is_one_object,
            GetFormat::Common(_) | GetFormat::Template(_) => is_one_object && !is_stream,
        };
        if prints_each {
            Self::Each(form.grid(args.no_headers))
        } else if let GetFormat::Common(form @ (OutputFormat::Yaml(_) | OutputFormat::Json(_))) =
            form
        {
            Self::List(ListWriter::new(form))
        } else {
            Self::Template(Vec::new())
        }
    }

    fn push(&mut self, form: &GetFormat, object: ObjectText<'a>) -> CliResult {
        match self {
            Self::Each(grid) => form.print(&object.decode(), &object.kind.label(), grid),
            Self::List(writer) => writer.push(object.decode()),
            Self::Template(objects) => {
                objects.push(object);
                Ok(())
            }
        }
    }

    fn finish(self, form: &GetFormat, is_one_object: bool) -> CliResult {
        let objects = match self {
            Self::Each(mut grid) => return output::lines(&grid.drain()),
            Self::List(writer) => return writer.finish(),
            Self::Template(objects) => objects,
        };
        if is_one_object && let GetFormat::Common(form) = form {
            return form.print_manifests(&Vec::from_iter(objects.iter().map(ObjectText::decode)));
        }

        if objects.iter().any(|object| object.kind.kind == "Secret") {
            output::make_private()?;
        }
        form.print_template(LazyList {
            empty: &output::format::list(&[]),
            len: objects.len(),
            item: &|position| objects[position].decode(),
        })
    }
}
