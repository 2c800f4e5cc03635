//! Types that only Waybill's own programs exchange. They are not part of the public interface.

pub mod members;
pub mod turns;
