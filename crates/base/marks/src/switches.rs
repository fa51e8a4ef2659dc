//! Switches for protocol rules. All are on in production; a mutation test turns one off and must detect the resulting
//! failure.

/// Defines a struct of boolean switches from a single list of names.
///
/// The struct gets `ALL` (every switch on, which is also its default), `NAMES` and `without(name)`.
#[macro_export]
macro_rules! switches {
    ($(#[doc = $about:literal])+ $all:ident { $($(#[doc = $text:literal])+ $name:ident,)+ }) => {
        $(#[doc = $about])+
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub struct $all {
            $($(#[doc = $text])+ pub $name: bool,)+
        }

        impl $all {
            /// Every switch on.
            pub const ALL: $all = $all { $($name: true,)+ };
            /// The names of all switches, as accepted by [`Self::without`].
            pub const NAMES: &[&str] = &[$(stringify!($name),)+];

            /// Returns the rules with one switch off, or `None` if there is no switch with that name.
            pub fn without(name: &str) -> Option<$all> {
                let switches: &[fn(&mut $all) -> &mut bool] = &[$(|r| &mut r.$name,)+];
                let at = $all::NAMES.iter().position(|n| *n == name)?;
                let mut rules = $all::ALL;
                *switches[at](&mut rules) = false;
                Some(rules)
            }
        }

        impl Default for $all {
            fn default() -> Self {
                $all::ALL
            }
        }
    };
}
