//! Enumerations whose values have fixed spellings in a configuration.

/// An enumeration with one current spelling per value, and possibly older ones.
pub trait Keyword: Copy + 'static {
    const ALL: &'static [Self];

    /// The current spelling.
    fn as_str(self) -> &'static str;

    /// Accepts current and older spellings in any case, and `_` for `-`.
    fn parse(text: &str) -> Option<Self>;
}

pub(super) fn is_spelled(text: &str, keyword: &str) -> bool {
    let fold = |byte: u8| if byte == b'_' { b'-' } else { byte.to_ascii_lowercase() };
    text.trim().bytes().map(fold).eq(keyword.bytes().map(fold))
}

/// Declares an enumeration that implements [`Keyword`] and `Display`. The first spelling is the current one.
macro_rules! keywords {
    ($(#[$meta:meta])* $name:ident { $($(#[$doc:meta])* $variant:ident = $text:literal $(| $old:literal)*,)+ }) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
        $(#[$meta])*
        pub enum $name {
            $($(#[$doc])* $variant,)+
        }

        impl $crate::model::Keyword for $name {
            const ALL: &'static [Self] = &[$(Self::$variant),+];

            fn as_str(self) -> &'static str {
                match self {
                    $(Self::$variant => $text,)+
                }
            }

            fn parse(text: &str) -> Option<Self> {
                $(if [$text $(, $old)*].iter().any(|keyword| $crate::model::keyword::is_spelled(text, keyword)) {
                    return Some(Self::$variant);
                })+
                None
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.pad($crate::model::Keyword::as_str(*self))
            }
        }
    };
}
pub(super) use keywords;
