// Groups of 32 values that are quantised to 8 bits (protocol.md §2.11).
#pragma once

// Activation i of a group is about `scale` times signed byte i.
struct alignas(16) ActivationGroup {
    u32 codes[GROUP / 4];
    // The scale times the sum of all codes, and the same for each half of the group.
    Real scale, total, half_totals[2];
};

INLINE u32 group_count(u32 terms) { return (terms + GROUP - 1) / GROUP; }

// The quantisation of a group, given the bits of its largest magnitude.
struct Quantiser {
    Real largest, factor;
    bool is_usable;

    INLINE Quantiser(u32 size) : largest(from_bits(size)), factor(127.0f / largest), is_usable(size >= (127 - 100) << 23 && is_finite(largest)) {}
    INLINE Real scale() const { return is_usable ? largest / 127.0f : Real(0); }
    INLINE Real scale_or_nan() const { return is_finite(largest) ? scale() : from_bits(0x7fc00000); }
    INLINE int code(Real value) const { return is_usable ? (int)(bits(value * factor + ROUNDER) - bits(ROUNDER)) : 0; }
};
