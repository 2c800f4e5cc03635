//! Declares a table of metrics, so that each stands once in the code.

/// Declares a struct of metrics, with `Default` and a private `register_table`.
///
/// A row's doc comment is the metric's help text. It may name a unit, which the registry appends to
/// the name, and a value for a metric that has no `Default`. Fields after `unregistered` are plain.
///
/// ```text
/// waybill_ops::metrics! {
///     struct Metrics {
///         /// Delayed messages recalled
///         recalled: Counter = "timer_recalled";
///         /// Time that a recall took
///         duration: Histogram = "recall" in Seconds, Histogram::new([0.1, 1.0]);
///     }
/// }
/// ```
#[macro_export]
macro_rules! metrics {
    (
        $(#[$attribute:meta])*
        $visibility:vis struct $table:ident {
            $(
                #[doc = $help:literal]
                $field:ident: $metric:ty = $name:literal $(in $unit:ident)? $(, $value:expr)?;
            )*
        }
        $(unregistered { $($(#[$doc:meta])* $other:ident: $other_type:ty,)* })?
    ) => {
        $(#[$attribute])*
        $visibility struct $table {
            $(#[doc = $help] $field: $metric,)*
            $($($(#[$doc])* $other: $other_type,)*)?
        }

        impl Default for $table {
            fn default() -> Self {
                Self {
                    $($field: $crate::metrics!(@value $($value)?),)*
                    $($($other: Default::default(),)*)?
                }
            }
        }

        impl $table {
            fn register_table(&self, registry: &mut ::prometheus_client::registry::Registry) {
                $($crate::metrics!(@register registry, $name, $help, self.$field $(, $unit)?);)*
            }
        }
    };
    (@value) => { Default::default() };
    (@value $value:expr) => { $value };
    (@register $registry:ident, $name:literal, $help:literal, $metric:expr) => {
        $registry.register($name, $help.trim(), $metric.clone())
    };
    (@register $registry:ident, $name:literal, $help:literal, $metric:expr, $unit:ident) => {
        let unit = ::prometheus_client::registry::Unit::$unit;
        $registry.register_with_unit($name, $help.trim(), unit, $metric.clone())
    };
}

#[cfg(test)]
mod tests {
    use prometheus_client::encoding::text::encode;
    use prometheus_client::metrics::counter::Counter;
    use prometheus_client::metrics::histogram::Histogram;
    use prometheus_client::registry::Registry;

    crate::metrics! {
        struct Metrics {
            /// Delayed messages recalled
            recalled: Counter = "timer_recalled";
            /// Time that a recall took
            duration: Histogram = "recall" in Seconds, Histogram::new([0.1, 1.0]);
        }
    }

    #[test]
    fn a_row_is_registered_with_its_help_and_unit() {
        let metrics = Metrics::default();
        let mut registry = Registry::default();
        metrics.register_table(&mut registry);
        metrics.recalled.inc();
        let mut text = String::new();
        assert_eq!(encode(&mut text, &registry), Ok(()));
        assert!(text.contains("# HELP timer_recalled Delayed messages recalled.\n"));
        assert!(text.contains("timer_recalled_total 1\n"));
        assert!(text.contains("recall_seconds_count 0\n"));
    }
}
