//! The table of Kubernetes' built-in types. `cargo xtask kubernetes-types` generates it from the Go
//! types that Kubernetes publishes.
//!
//! The table has a line `kind VERSION KIND TYPE` for each kind, and a line `type NAME FIELD…` for
//! each struct. A field consists of its number, its markers (`?` omitempty, `!` omitzero, `*`
//! pointer), its JSON name, `:` and its form. An inlined struct has an empty JSON name. The name of
//! a struct in the same package omits the package.

use std::collections::HashMap;
use std::sync::LazyLock;

/// The type of a value, which determines its encoding in protobuf and in JSON.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    Text,
    Bool,
    Int,
    Double,
    Bytes,
    Time,
    MicroTime,
    Duration,
    /// Raw JSON, stored as bytes.
    Raw,
    Quantity,
    IntOrString,
    /// A schema or a list of schemas, in a CustomResourceDefinition.
    SchemaOrArray,
    SchemaOrBool,
    SchemaOrStrings,
    /// The struct with this index in [`Types::structs`].
    Struct(usize),
    List(Box<Form>),
    /// A map from strings to values of this form.
    Map(Box<Form>),
    /// A list that is wrapped in its own message, with the items in field 1.
    ListMessage(Box<Form>),
}

/// A field of a struct.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FieldType {
    pub number: u32,
    /// The name in JSON. Empty for a struct whose fields are inlined into its parent.
    pub name: &'static str,
    pub omits_empty: bool,
    pub omits_zero: bool,
    pub is_pointer: bool,
    pub form: Form,
}

/// The parsed type table.
#[derive(Debug)]
pub(crate) struct Types {
    kinds: HashMap<(&'static str, &'static str), usize>,
    structs: Vec<Vec<FieldType>>,
    /// The index of JSONSchemaProps, the schema in a CustomResourceDefinition.
    pub schema: usize,
    /// The index of ObjectMeta, which is field 1 of almost every object.
    pub metadata: usize,
}

const TABLE: &str = include_str!("types.txt");

static TYPES: LazyLock<Types> = LazyLock::new(|| Types::parse(TABLE));

impl Types {
    pub fn get() -> &'static Self {
        &TYPES
    }

    /// The index of the struct for a kind.
    pub fn of_kind(&self, api_version: &str, kind: &str) -> Option<usize> {
        // `HashMap::get` would need `'static` arguments, because the keys are tuples of `'static`
        // strings.
        self.kinds
            .iter()
            .find_map(|(known, found)| (*known == (api_version, kind)).then_some(*found))
    }

    /// The fields of the struct with index `of`.
    pub fn fields(&self, of: usize) -> &[FieldType] {
        self.structs.get(of).map_or(&[], Vec::as_slice)
    }

    fn parse(table: &'static str) -> Self {
        let lines =
            |first: &'static str| table.lines().filter_map(move |line| line.strip_prefix(first));
        let named = lines("type ").filter_map(|line| line.split(' ').next());
        let indexes: HashMap<&str, usize> =
            named.enumerate().map(|(at, name)| (name, at)).collect();
        let index_of = |name: &str| indexes.get(name).copied().unwrap_or(usize::MAX);
        let kind = |line: &'static str| {
            let mut words = line.split(' ');
            Some(((words.next()?, words.next()?), index_of(words.next()?)))
        };
        let fields = |line: &'static str| {
            let (name, fields) = line.split_once(' ').unwrap_or((line, ""));
            let package = name.split('.').next().unwrap_or_default();
            fields.split(' ').filter_map(|field| field_type(field, package, &index_of)).collect()
        };
        Self {
            kinds: lines("kind ").filter_map(kind).collect(),
            structs: lines("type ").map(fields).collect(),
            schema: index_of("apiextensions/v1.JSONSchemaProps"),
            metadata: index_of("meta/v1.ObjectMeta"),
        }
    }
}

fn field_type(
    text: &'static str,
    package: &str,
    index_of: &dyn Fn(&str) -> usize,
) -> Option<FieldType> {
    let (head, form) = text.split_once(':')?;
    let marked = head.trim_start_matches(|c: char| c.is_ascii_digit());
    let name = marked.trim_start_matches(['?', '!', '*']);
    let marks = marked.strip_suffix(name)?;
    Some(FieldType {
        number: head.strip_suffix(marked)?.parse().ok()?,
        name,
        omits_empty: marks.contains('?'),
        omits_zero: marks.contains('!'),
        is_pointer: marks.contains('*'),
        form: form_of(form, package, index_of),
    })
}

fn form_of(text: &str, package: &str, index_of: &dyn Fn(&str) -> usize) -> Form {
    let inner = |text| Box::new(form_of(text, package, index_of));
    match text.split_once(':') {
        Some(("list", items)) => return Form::List(inner(items)),
        Some(("map", values)) => return Form::Map(inner(values)),
        Some((_, items)) => return Form::ListMessage(inner(items)),
        None => {}
    }
    match text {
        "string" => Form::Text,
        "bool" => Form::Bool,
        "int" => Form::Int,
        "double" => Form::Double,
        "bytes" => Form::Bytes,
        "time" => Form::Time,
        "microtime" => Form::MicroTime,
        "duration" => Form::Duration,
        "raw" => Form::Raw,
        "quantity" => Form::Quantity,
        "intorstring" => Form::IntOrString,
        "schemaorarray" => Form::SchemaOrArray,
        "schemaorbool" => Form::SchemaOrBool,
        "schemaorstrings" => Form::SchemaOrStrings,
        name if name.contains('.') => Form::Struct(index_of(name)),
        name => Form::Struct(index_of(&format!("{package}.{name}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_field_and_type_in_the_table_resolves() {
        let types = Types::get();
        let fields: Vec<&FieldType> = types.structs.iter().flatten().collect();
        // Count spaces, not colons: a nested form has additional colons.
        let written = TABLE
            .lines()
            .filter(|line| line.starts_with("type "))
            .map(|line| line.matches(' ').count() - 1);
        assert_eq!(fields.len(), written.sum::<usize>());
        let known = |index: usize| index < types.structs.len();
        assert!(types.kinds.values().all(|&index| known(index)));
        assert!(known(types.schema) && known(types.metadata));
        for field in fields {
            let mut form = &field.form;
            while let Form::List(inner) | Form::Map(inner) | Form::ListMessage(inner) = form {
                form = inner;
            }
            assert!(!matches!(form, Form::Struct(index) if !known(*index)), "{field:?}");
        }
    }

    #[test]
    fn fields_are_read() {
        let index_of = |name: &str| usize::from(name == "core/v1.Pod");
        let field = |text| field_type(text, "core/v1", &index_of).unwrap();
        let read = field("12?!*pods:list:Pod");
        assert_eq!((read.number, read.name), (12, "pods"));
        assert!(read.omits_empty && read.omits_zero && read.is_pointer);
        assert_eq!(read.form, Form::List(Box::new(Form::Struct(1))));
        assert_eq!(field("1:core/v1.Pod").name, "");
        assert_eq!(field("1$ref:message:string").form, Form::ListMessage(Box::new(Form::Text)));
    }
}
