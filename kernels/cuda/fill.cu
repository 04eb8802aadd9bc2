// Generates the operands of matrix products with Philox, in the layout that `common.cuh`
// describes.
//
// Roofline: 16 bytes take 20 wide multiplications, 20 three-way xors and about 20 key additions,
// or about 4 integer instructions per byte. The two operands of a 4096^3 igemm (34 MB) take 0.033
// ms on a T4 (4.1 T instructions/s), 0.014 on an A100 (9.7), 0.007 on an RTX 4090 (20.6) and 0.008
// on an H100 (16.7), which is a thirtieth to a tenth of the product at its peak. Writing them to
// memory takes 0.10, 0.02, 0.03 and 0.01 ms, so the kernel is memory bound.
//
// The rates come from data sheets, and the rest is calculated.
#include "common.cuh"

// Converts a word into a float in [-0.5, 0.5) with a full mantissa.
__device__ __forceinline__ u32 to_float(u32 word) {
    return __float_as_uint(__fadd_rn(__uint_as_float(word >> 9 | 0x3f800000), -1.5f));
}

// Keeps the first `count` bytes of a word and zeroes the others.
__device__ __forceinline__ u32 first_bytes(u32 word, u32 count) { return count >= 4 ? word : word & ((1u << count * 8) - 1); }

// Stores 16 bytes of each row of a pair as two chunks of a left operand.
__device__ __forceinline__ void store_left(uint4 *panel, u32 pair, u32 chunk, uint4 upper, uint4 lower) {
    panel[left_place(pair, chunk * 2)] = make_uint4(upper.x, lower.x, upper.y, lower.y);
    panel[left_place(pair, chunk * 2 + 1)] = make_uint4(upper.z, lower.z, upper.w, lower.w);
}

// Generates the rows of int8 tensors [..][k] from `first_row` on, as either operand. Each
// thread generates 16 bytes of both rows of a pair. In the grid, x covers a panel, y the
// panels and z the tensors.
KERNEL void fill_bytes(uint4 *out, uint2 key, u32 stream, u32 tensor, u64 first_row, u32 rows, u32 padded_rows, u32 k, u32 panels, u32 left) {
    u32 slot = blockIdx.x * blockDim.x + threadIdx.x, pair = slot / ROW_CHUNKS, chunk = slot % ROW_CHUNKS;
    if (pair >= padded_rows / 2) return;
    for (u32 panel = blockIdx.y; panel < panels; panel += gridDim.y) {
        u32 q = (panel * ROW_CHUNKS + chunk) * 16, rest = q < k ? k - q : 0;
        uint4 both[2];
#pragma unroll
        for (u32 half = 0; half < 2; half++) {
            u32 row = upper_row(pair) + half * 8;
            uint4 value = make_uint4(0, 0, 0, 0);
            if (row < rows && rest > 0) value = tensor_bytes(key, stream, tensor + blockIdx.z, (first_row + row) * k + q);
            if (rest < 16)
                value = make_uint4(first_bytes(value.x, rest), rest > 4 ? first_bytes(value.y, rest - 4) : 0,
                                   rest > 8 ? first_bytes(value.z, rest - 8) : 0, rest > 12 ? first_bytes(value.w, rest - 12) : 0);
            both[half] = value;
        }
        uint4 *to = out + ((u64)blockIdx.z * panels + panel) * padded_rows * ROW_CHUNKS;
        if (left) {
            store_left(to, pair, chunk, both[0], both[1]);
        } else {
            to[right_place(upper_row(pair), chunk)] = both[0];
            to[right_place(upper_row(pair) + 8, chunk)] = both[1];
        }
    }
}

// Generates the rows of float tensors [..][k] from `first_row` on, as left operands.
KERNEL void fill_float_rows(uint4 *out, uint2 key, u32 stream, u32 tensor, u64 first_row, u32 rows, u32 padded_rows, u32 k, u32 panels) {
    u32 slot = blockIdx.x * blockDim.x + threadIdx.x, pair = slot / ROW_CHUNKS, chunk = slot % ROW_CHUNKS;
    if (pair >= padded_rows / 2) return;
    for (u32 panel = blockIdx.y; panel < panels; panel += gridDim.y) {
        u32 q = (panel * ROW_CHUNKS + chunk) * 4;
        uint4 both[2] = {};
#pragma unroll
        for (u32 half = 0; half < 2; half++) {
            u32 row = upper_row(pair) + half * 8;
            if (row >= rows || q >= k) continue;
            uint4 words = tensor_bytes(key, stream, tensor + blockIdx.z, ((first_row + row) * k + q) * 4);
            both[half] = make_uint4(to_float(words.x), q + 1 < k ? to_float(words.y) : 0, q + 2 < k ? to_float(words.z) : 0,
                                    q + 3 < k ? to_float(words.w) : 0);
        }
        store_left(out + ((u64)blockIdx.z * panels + panel) * padded_rows * ROW_CHUNKS, pair, chunk, both[0], both[1]);
    }
}

// Generates all columns of float tensors [k][n] as the rows of right operands. Each thread
// generates and transposes 4 x 4 values.
KERNEL void fill_float_columns(uint4 *out, uint2 key, u32 stream, u32 tensor, u32 n, u32 padded_rows, u32 k, u32 panels) {
    u32 slot = blockIdx.x * blockDim.x + threadIdx.x;
    u32 column = slot / ROW_CHUNKS * 4, chunk = slot % ROW_CHUNKS;
    if (column >= padded_rows) return;
    for (u32 panel = blockIdx.y; panel < panels; panel += gridDim.y) {
        u32 q = (panel * ROW_CHUNKS + chunk) * 4;
        u32 words[4][4] = {};
#pragma unroll
        for (u32 i = 0; i < 4; i++) {
            if (q + i >= k || column >= n) continue;
            uint4 four = tensor_bytes(key, stream, tensor + blockIdx.z, ((u64)(q + i) * n + column) * 4);
            words[0][i] = to_float(four.x);
            words[1][i] = column + 1 < n ? to_float(four.y) : 0;
            words[2][i] = column + 2 < n ? to_float(four.z) : 0;
            words[3][i] = column + 3 < n ? to_float(four.w) : 0;
        }
        uint4 *to = out + ((u64)blockIdx.z * panels + panel) * padded_rows * ROW_CHUNKS;
#pragma unroll
        for (u32 j = 0; j < 4; j++)
            to[right_place(column + j, chunk)] = make_uint4(words[j][0], words[j][1], words[j][2], words[j][3]);
    }
}
