//! A volume's size on the command line, where a forgotten unit turns gigabytes into bytes.

use anyhow::Result;
use manage::Observer;
use manage::volumes::missing_unit;

#[derive(Clone)]
pub struct TypedSize<T> {
    value: T,
    /// The warning for a size that seems to lack its unit.
    doubt: Option<String>,
}

impl<T: Copy> TypedSize<T> {
    pub fn parser(parse: fn(&str) -> Result<T, String>) -> impl Fn(&str) -> Result<Self, String> + Clone {
        move |text: &str| Ok(TypedSize { value: parse(text)?, doubt: missing_unit(text) })
    }

    /// Returns the size, unless it is doubtful and the user declines it.
    pub fn confirm(&self, observer: &dyn Observer) -> Result<T> {
        if let Some(doubt) = &self.doubt {
            observer.warn(doubt);
            observer.confirm("Take it as bytes?")?;
        }
        Ok(self.value)
    }
}
