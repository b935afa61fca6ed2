//! Fixed-point numbers for counters. Addition is exact, so replicas can add in any order.
//!
//! An [`Amount`] is what records store. A sum of amounts is a [`Total`], which cannot overflow.

/// A multiple of 10⁻¹⁷, the precision that INCRBYFLOAT prints. The range is over a hundred times
/// that of `i64`.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Amount(i128);

/// An exact sum of amounts. It may be beyond their range, at least until all are added.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Total {
    /// The sum modulo 2¹²⁸.
    low: i128,
    /// The rest of the sum, in multiples of 2¹²⁸.
    wraps: i64,
}

/// Decimal places.
const DIGITS: usize = 17;
const STEPS: i128 = 10i128.pow(DIGITS as u32);
/// An `f64` holds all integers up to this exactly, so they convert without going through text.
const EXACT_INTEGER_MAX: u64 = 1 << 53;

impl Amount {
    /// Zero.
    pub const ZERO: Amount = Amount(0);

    /// Parses a plain decimal number. Returns `None` if it is malformed or has too many digits.
    #[must_use]
    pub fn of_text(text: &[u8]) -> Option<Amount> {
        let (is_negative, digits) = match text.strip_prefix(b"-") {
            Some(digits) => (true, digits),
            None => (false, text),
        };
        let point = digits.iter().position(|&byte| byte == b'.').unwrap_or(digits.len());
        let (whole, fraction) = (&digits[..point], digits.get(point + 1..).unwrap_or_default());
        if whole.is_empty() || fraction.len() > DIGITS || point + 1 == digits.len() {
            return None;
        }
        let unit = i128::from(10u64.pow((DIGITS - fraction.len()) as u32));
        let steps = number(whole)?.checked_mul(STEPS)?.checked_add(number(fraction)? * unit)?;
        Some(Amount(if is_negative { -steps } else { steps }))
    }

    /// Converts a score. Returns `None` if it is out of range or would lose precision.
    #[must_use]
    pub fn of_float(value: f64) -> Option<Amount> {
        let integer = value as i64;
        if integer as f64 == value && integer.unsigned_abs() <= EXACT_INTEGER_MAX {
            return Some(integer.into());
        }
        Amount::of_text(value.to_string().as_bytes()).or_else(|| Amount::rounded(value, value))
    }

    /// Like [`Amount::of_float`], for an increment. It may lose the digits that its `sum` lacks.
    #[must_use]
    pub fn of_increment(by: f64, sum: f64) -> Option<Amount> {
        Amount::of_float(by).or_else(|| Amount::rounded(by, sum))
    }

    /// The nearest amount, if the error is within the precision of an `f64` as large as `scale`.
    fn rounded(value: f64, scale: f64) -> Option<Amount> {
        let amount = Amount::of_text(format!("{value:.DIGITS$}").as_bytes())?;
        let error = (amount.to_float() - value).abs();
        (error <= scale.abs() * f64::EPSILON).then_some(amount)
    }

    /// Formats it as a decimal number without trailing zeros.
    #[must_use]
    pub fn to_text(self) -> String {
        Total::from(self).to_text()
    }

    /// Returns the nearest `f64`.
    #[must_use]
    pub fn to_float(self) -> f64 {
        Total::from(self).to_float()
    }

    fn to_integer(self) -> Option<i64> {
        i64::try_from(self.0 / STEPS).ok().filter(|whole| Amount::from(*whole) == self)
    }

    /// Exact addition.
    #[must_use]
    pub fn plus(self, other: impl Into<Total>) -> Total {
        Total::from(self).plus(other)
    }

    /// Whether it is within a quarter of the range, so that a few such amounts add up to an amount.
    pub(crate) fn has_headroom(self) -> bool {
        self.0.unsigned_abs() <= i128::MAX.unsigned_abs() / 4
    }

    pub(crate) fn to_bytes(self) -> [u8; 16] {
        self.0.to_le_bytes()
    }

    pub(crate) fn of_bytes(bytes: [u8; 16]) -> Amount {
        Amount(i128::from_le_bytes(bytes))
    }
}

impl Total {
    /// Exact addition.
    #[must_use]
    pub fn plus(self, other: impl Into<Total>) -> Total {
        let other = other.into();
        let (low, has_wrapped) = self.low.overflowing_add(other.low);
        let carry = if has_wrapped { other.low.signum() as i64 } else { 0 };
        Total { low, wraps: self.wraps + other.wraps + carry }
    }

    /// Exact subtraction.
    #[must_use]
    pub fn minus(self, other: impl Into<Total>) -> Total {
        let other = other.into();
        let (low, has_wrapped) = self.low.overflowing_sub(other.low);
        let borrow = if has_wrapped { other.low.signum() as i64 } else { 0 };
        Total { low, wraps: self.wraps - other.wraps - borrow }
    }

    /// Returns `None` if it is out of range. The range is symmetric, as for [`Amount::of_text`].
    #[must_use]
    pub fn to_amount(self) -> Option<Amount> {
        (self.wraps == 0 && self.low != i128::MIN).then_some(Amount(self.low))
    }

    /// Formats it as a decimal number without trailing zeros.
    #[must_use]
    pub fn to_text(self) -> String {
        const WRAP_WHOLE: i128 = (u128::MAX / STEPS as u128) as i128;
        const WRAP_STEPS: i128 = (u128::MAX % STEPS as u128) as i128 + 1;
        if let Some(integer) = self.to_integer() {
            return itoa::Buffer::new().format(integer).into();
        }
        let (sign, factor) = if (self.wraps, self.low) < (0, 0) { ("-", -1) } else { ("", 1) };
        let wraps = i128::from(self.wraps);
        let steps = factor * (self.low % STEPS + wraps * WRAP_STEPS);
        let whole = factor * (self.low / STEPS + wraps * WRAP_WHOLE) + steps.div_euclid(STEPS);
        match steps.rem_euclid(STEPS) {
            0 => format!("{sign}{whole}"),
            fraction => format!("{sign}{whole}.{fraction:0DIGITS$}").trim_end_matches('0').into(),
        }
    }

    /// Returns the nearest `f64`.
    #[must_use]
    pub fn to_float(self) -> f64 {
        match self.to_integer() {
            Some(integer) => integer as f64,
            None => self.to_text().parse().expect("a decimal number is a float"),
        }
    }

    fn to_integer(self) -> Option<i64> {
        self.to_amount()?.to_integer()
    }
}

impl From<Amount> for Total {
    fn from(amount: Amount) -> Total {
        Total { low: amount.0, wraps: 0 }
    }
}

/// Parses decimal digits. Returns `None` on any other byte or on overflow.
fn number(digits: &[u8]) -> Option<i128> {
    let digit = |&byte: &u8| byte.is_ascii_digit().then(|| u64::from(byte - b'0'));
    let (first, rest) = digits.split_at(digits.len().min(18));
    let first = first.iter().try_fold(0, |number, byte| Some(number * 10 + digit(byte)?))?;
    rest.iter().try_fold(i128::from(first), |number, byte| {
        number.checked_mul(10)?.checked_add(digit(byte)?.into())
    })
}

impl From<i64> for Amount {
    fn from(value: i64) -> Amount {
        Amount(i128::from(value) * STEPS)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn only_plain_decimals_parse() {
        for text in ["0", "-1", "3.5", "0.1", "-0.00000000000000001", "9223372036854775808"] {
            let amount = Amount::of_text(text.as_bytes()).expect("a number");
            assert_eq!(amount.to_text(), text);
        }
        for text in ["", "-", ".5", "5.", "1e3", "+1", " 1", "0.123456789012345678", "inf", "1.2.3"]
        {
            assert_eq!(Amount::of_text(text.as_bytes()), None, "{text}");
        }
        assert_eq!(Amount::of_text(&[b'9'; 30]), None, "it has no room");
        assert_eq!(Amount::of_text(b"007.50").map(Amount::to_text).as_deref(), Some("7.5"));
    }

    #[test]
    fn decimal_fractions_add_up_exactly() {
        let tenth = Amount::of_float(0.1).expect("a number");
        assert_eq!(tenth.plus(tenth).plus(tenth).to_float(), 0.3);
        assert!(Amount::of_float(0.010_000_000_000_000_002).is_some());
        assert_eq!(Amount::of_float(1e300), None);
        assert_eq!(Amount::of_float(1e-300), None);
        assert_eq!(Amount::of_float(f64::INFINITY), None);
        assert_eq!(Amount::of_increment(1e-300, 1.0), Some(Amount::ZERO));
        assert_eq!(Amount::of_increment(1e-300, 2e-300), None);
    }

    proptest! {
        #[test]
        fn integers_convert_like_their_text(bits in any::<i64>(), shift in 0..64) {
            let integer: i64 = bits >> shift;
            let float = Amount::from(integer).to_float();
            prop_assert_eq!(Ok(float), integer.to_string().parse());
            prop_assert_eq!(Amount::of_float(float), Amount::of_text(float.to_string().as_bytes()));
        }

        #[test]
        fn arithmetic_and_encoding_are_exact(terms in prop::collection::vec(any::<i128>(), 0..20)) {
            // Tenths leave an `i128` room for the expected sum.
            let tenths = terms.iter().map(|it| it / (STEPS / 10));
            let amounts = tenths.clone().map(|it| Amount(it * (STEPS / 10)));
            let total = amounts.clone().fold(Total::default(), Total::plus);
            let sum: i128 = tenths.sum();
            let sign = if sum < 0 { "-" } else { "" };
            let text = format!("{sign}{}.{}", sum.abs() / 10, sum.abs() % 10);
            prop_assert_eq!(total.to_text(), text.strip_suffix(".0").unwrap_or(&text));
            prop_assert_eq!(total.to_amount(), Amount::of_text(text.as_bytes()));
            prop_assert_eq!(amounts.clone().fold(total, Total::minus), Total::default());
            prop_assert!(amounts.clone().all(|it| Amount::of_bytes(it.to_bytes()) == it));
        }
    }
}
