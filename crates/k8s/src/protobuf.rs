//! Converts the protobuf of Kubernetes' built-in types to the JSON that Go would produce.
//!
//! A field that is not in the type table is omitted, and the object is marked as incomplete.

use rekindle_etcd::wire::{Field, Fields, Value as Wire, WireFault};
use serde_json::{Map, Value};

use crate::error::Fault;
use crate::scalar;
use crate::schema::{FieldType, Form, Types};

/// Maximum nesting depth. CRD schemas nest most deeply, and embedded JSON has the same limit.
const DEPTH_MAX: usize = 128;

/// Maximum number of structs in one object. The largest real objects have tens of thousands. A
/// struct can take only two bytes in a message, but needs kilobytes of memory.
const STRUCTS_MAX: usize = 100_000;

/// Reads one object.
pub(crate) struct Reader {
    types: &'static Types,
    /// Number of further structs that the object may contain.
    structs_left: usize,
    /// Whether every field so far was in the type table.
    pub is_whole: bool,
}

impl Reader {
    pub fn new() -> Self {
        Self { types: Types::get(), structs_left: STRUCTS_MAX, is_whole: true }
    }

    /// Decodes an object. Returns `None` if its kind is not in the type table.
    pub fn object(
        &mut self,
        version: &str,
        kind: &str,
        message: &[u8],
    ) -> Result<Option<Map<String, Value>>, Fault> {
        let found = self.types.of_kind(version, kind);
        found.map(|of| self.fields(of, message, 0)).transpose()
    }

    /// Decodes only the metadata of an object whose kind is not in the type table. Every resource
    /// has its metadata in field 1.
    pub fn metadata(&mut self, message: &[u8]) -> Map<String, Value> {
        let found = self.first_field(message).unwrap_or_default();
        self.is_whole = false;
        found
    }

    fn first_field(&mut self, message: &[u8]) -> Result<Map<String, Value>, Fault> {
        for field in Fields::of(message) {
            let field = field?;
            if field.number == 1 {
                return self.fields(self.types.metadata, field.bytes()?, 1);
            }
        }
        Ok(Map::new())
    }

    pub fn fields(
        &mut self,
        of: usize,
        message: &[u8],
        depth: usize,
    ) -> Result<Map<String, Value>, Fault> {
        self.structs_left =
            self.structs_left.checked_sub(1).ok_or(Fault::Large { structs_max: STRUCTS_MAX })?;
        if depth > DEPTH_MAX {
            return Err(Fault::Deep { depth_max: DEPTH_MAX });
        }
        let fields = self.types.fields(of);
        let mut found: Vec<Option<Value>> = vec![None; fields.len()];
        for field in Fields::of(message) {
            let field = field?;
            let known =
                fields.iter().zip(&mut found).find(|(known, _)| known.number == field.number);
            match known {
                Some((known, value)) => self.add(&known.form, field, value, depth)?,
                None => self.is_whole = false,
            }
        }
        let mut all = Map::new();
        for (field, value) in fields.iter().zip(found) {
            let Some(value) = value.or_else(|| absent(field)) else { continue };
            if field.name.is_empty() {
                if let Value::Object(inner) = value {
                    all.extend(inner);
                }
            } else if !is_omitted(field, &value) {
                all.insert(field.name.to_owned(), value);
            }
        }
        Ok(all)
    }

    /// Adds a protobuf field to `value`. Lists and maps are encoded as one field for each item.
    fn add(
        &mut self,
        form: &Form,
        field: Field<'_>,
        value: &mut Option<Value>,
        depth: usize,
    ) -> Result<(), Fault> {
        match form {
            Form::List(items) => {
                let item = self.value(items, field, depth)?;
                if let Value::Array(list) = value.get_or_insert_with(|| Value::Array(Vec::new())) {
                    list.push(item);
                }
            }
            Form::Map(values) => {
                let (key, item) = self.entry(values, field.bytes()?, depth)?;
                if let Value::Object(map) = value.get_or_insert_with(|| Value::Object(Map::new())) {
                    map.insert(key, item);
                }
            }
            _ => *value = Some(self.value(form, field, depth)?),
        }
        Ok(())
    }

    /// Decodes a map entry, which has the key in field 1 and the value in field 2.
    fn entry(
        &mut self,
        values: &Form,
        message: &[u8],
        depth: usize,
    ) -> Result<(String, Value), Fault> {
        let (mut key, mut value) = (String::new(), None);
        for field in Fields::of(message) {
            let field = field?;
            match field.number {
                1 => key = text(field.bytes()?),
                2 => value = Some(self.value(values, field, depth)?),
                _ => self.is_whole = false,
            }
        }
        let value = match value {
            Some(value) => value,
            None => {
                let empty = Field { number: 2, value: Wire::Bytes(&[]) };
                self.value(values, empty, depth)?
            }
        };
        Ok((key, value))
    }

    /// Decodes a single value.
    fn value(&mut self, form: &Form, field: Field<'_>, depth: usize) -> Result<Value, Fault> {
        Ok(match form {
            Form::Text => text(field.bytes()?).into(),
            Form::Bool => (field.uint64()? != 0).into(),
            Form::Int => field.int64()?.into(),
            Form::Double => match field.value {
                Wire::Fixed64(bits) => scalar::number(f64::from_bits(bits)),
                _ => return Err(WireFault::Type { field: field.number, got: 2 }.into()),
            },
            Form::Bytes => scalar::base64(field.bytes()?).into(),
            Form::Time => scalar::time(field.bytes()?)?,
            Form::MicroTime => scalar::micro_time(field.bytes()?)?,
            Form::Duration => scalar::duration(field.bytes()?)?.into(),
            Form::Quantity => scalar::quantity(field.bytes()?)?.into(),
            Form::IntOrString => scalar::int_or_string(field.bytes()?)?,
            Form::Raw => self.raw(field.bytes()?)?,
            Form::SchemaOrArray | Form::SchemaOrBool | Form::SchemaOrStrings => {
                self.schema_or(form, field.bytes()?, depth)?
            }
            Form::Struct(of) => self.fields(*of, field.bytes()?, depth + 1)?.into(),
            Form::ListMessage(items) => {
                let mut list = None;
                for item in Fields::of(field.bytes()?) {
                    self.add(&Form::List(items.clone()), item?, &mut list, depth + 1)?;
                }
                list.unwrap_or(Value::Null)
            }
            // In the type table, a list or map never directly contains another list or map.
            Form::List(_) | Form::Map(_) => Value::Null,
        })
    }

    /// Decodes a message whose field 1 holds raw JSON, which the API returns unchanged.
    fn raw(&mut self, message: &[u8]) -> Result<Value, Fault> {
        let mut json = &[][..];
        for field in Fields::of(message) {
            json = field?.bytes()?;
        }
        if json.is_empty() {
            return Ok(Value::Null);
        }
        let value = serde_json::from_slice(json);
        self.is_whole &= value.is_ok();
        Ok(value.map_or(Value::Null, scalar::with_whole_numbers))
    }

    /// Decodes a union of a schema and a Boolean, a list of schemas or a list of strings. The
    /// schema is field 1, except in `SchemaOrBool`, where the Boolean is.
    fn schema_or(&mut self, form: &Form, message: &[u8], depth: usize) -> Result<Value, Fault> {
        let (mut schema, mut allows, mut list) = (None, false, None);
        for field in Fields::of(message) {
            let field = field?;
            match (field.number, form) {
                (1, Form::SchemaOrBool) => allows = field.uint64()? != 0,
                (2, Form::SchemaOrBool) | (1, _) => {
                    schema = Some(self.fields(self.types.schema, field.bytes()?, depth + 1)?);
                }
                (2, Form::SchemaOrArray) => {
                    let items = Form::List(Box::new(Form::Struct(self.types.schema)));
                    self.add(&items, field, &mut list, depth)?;
                }
                (2, _) => self.add(&Form::List(Box::new(Form::Text)), field, &mut list, depth)?,
                _ => self.is_whole = false,
            }
        }
        let other = if *form == Form::SchemaOrBool { Some(allows.into()) } else { None };
        Ok(list.or(schema.map(Value::Object)).or(other).unwrap_or(Value::Null))
    }
}

/// The JSON value for a field that is missing from the message. A field that Kubernetes always
/// writes gets no value, because its absence means that the writer's version did not have it yet.
fn absent(field: &FieldType) -> Option<Value> {
    let may_be_null = field.is_pointer
        || matches!(field.form, Form::List(_) | Form::Map(_) | Form::Bytes | Form::ListMessage(_));
    (may_be_null && !field.omits_empty).then_some(Value::Null)
}

/// Whether Go's JSON encoder omits the field when it has this value.
fn is_omitted(field: &FieldType, value: &Value) -> bool {
    let is_struct = matches!(
        field.form,
        Form::Struct(_)
            | Form::Time
            | Form::MicroTime
            | Form::Duration
            | Form::Quantity
            | Form::IntOrString
            | Form::Raw
    );
    let is_zero = match value {
        Value::Null => true,
        Value::Bool(value) => !value,
        Value::Number(value) => value.as_i64() == Some(0),
        Value::String(value) => value.is_empty(),
        Value::Array(list) => list.is_empty(),
        Value::Object(map) => map.is_empty(),
    };
    // In Go, `omitempty` never omits a struct, but `omitzero` does.
    !field.is_pointer && is_zero && ((field.omits_empty && !is_struct) || field.omits_zero)
}

pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
