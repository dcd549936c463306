//! Reads values from JSON, with errors that name the field.

use crate::report::chart::Bar;
use anyhow::{Context, Result};
use serde_json::Value;

/// No measurement is larger. The limit keeps all arithmetic on the numbers finite.
const NUMBER_MAX: f64 = 1e18;

/// A value, which may be missing, and the path to it.
#[derive(Clone)]
pub(super) struct Field<'a> {
    value: &'a Value,
    path: String,
}

impl<'a> Field<'a> {
    pub(super) fn root(value: &'a Value) -> Field<'a> {
        Field { value, path: String::new() }
    }

    pub(super) fn get(&self, name: &str) -> Field<'a> {
        Field { value: &self.value[name], path: format!("{}.{}", self.path, name.escape_debug()) }
    }

    /// `None` if the value is missing or null.
    pub(super) fn present(self) -> Option<Field<'a>> {
        (!self.value.is_null()).then_some(self)
    }

    pub(super) fn number(&self) -> Result<f64> {
        self.expected(self.value.as_f64().filter(|&number| is_measurement(number)), "a number from 0 to 10^18")
    }

    pub(super) fn optional_number(self) -> Result<Option<f64>> {
        self.present().map(|field| field.number()).transpose()
    }

    /// Reads an object with a median, a minimum and a maximum.
    pub(super) fn bar(&self) -> Result<Bar> {
        let range = (self.get("min").number()?, self.get("max").number()?);
        Ok(Bar { value: self.get("median").number()?, range: Some(range) })
    }

    pub(super) fn text(&self) -> Result<&'a str> {
        self.expected(self.value.as_str(), "a text")
    }

    pub(super) fn flag(&self) -> Option<bool> {
        self.value.as_bool()
    }

    /// Reads each element of a list.
    pub(super) fn each<T>(&self, read: impl Fn(Field<'a>) -> Result<T>) -> Result<Vec<T>> {
        let elements = self.expected(self.value.as_array(), "a list")?.iter().enumerate();
        elements.map(|(position, value)| read(Field { value, path: format!("{}[{position}]", self.path) })).collect()
    }

    /// Reads each field of an object.
    pub(super) fn each_named<T>(&self, read: impl Fn(&'a str, Field<'a>) -> Result<T>) -> Result<Vec<T>> {
        self.expected(self.value.as_object(), "an object")?.keys().map(|name| read(name, self.get(name))).collect()
    }

    fn expected<T>(&self, value: Option<T>, what: &str) -> Result<T> {
        value.with_context(|| match self.value {
            Value::Null => format!("the field {} is missing", self.path),
            _ => format!("the field {} is not {what}", self.path),
        })
    }
}

pub(super) fn is_measurement(number: f64) -> bool {
    (0.0..=NUMBER_MAX).contains(&number)
}
