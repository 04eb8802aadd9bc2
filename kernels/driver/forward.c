/* The library that cust links instead of NVIDIA's driver. It forwards every function that cust refers to to the real driver,
 * which is loaded on the first call. The product therefore needs no CUDA toolkit to build and no driver to start, and on a
 * machine without a driver, cust sees a driver without devices.
 *
 * All arguments of these functions are integers or pointers of at most 64 bits, none a struct. On the 64-bit ABIs that
 * NVIDIA has drivers for (System V and Windows on x86-64, AAPCS64) each of them takes one register or one stack slot of
 * 8 bytes, whatever its type; so a forwarder needs to know only how many there are.
 *
 * The names are hidden: the real library must find its own functions, never these. */
#include <stddef.h>
#include <stdint.h>

#ifdef _WIN32
#include "system/windows.h"
#else
#include "system/unix.h"
#endif

enum { SUCCESS = 0, NO_DEVICE = 100, NOT_FOUND = 500, UNKNOWN = 999 };

/* The path of the driver library, or NULL for the system's driver. */
static const char *wanted;
static void *library;

static void open_library(void) { library = load_library(wanted); }

/* Looks up a driver function by name. A driver that lacks it is too old for the caller. */
static void *find(void **place, const char *name) {
    void *function = load_acquire(place);
    if (!function) {
        run_once(open_library);
        function = library ? find_symbol(library, name) : NULL;
        store_release(place, function);
    }
    return function;
}

/* Returns whether a driver is available. The first call selects it: `path` is a library to use in its place, or NULL. */
HIDDEN int matrixai_cuda_open(const char *path) {
    static void *init;
    wanted = path;
    return find(&init, "cuInit") != NULL;
}

/* Replaces a result that cust has no name for. Its bindings receive results as a Rust enum, for which a code of a newer driver
 * would be undefined behaviour. The ranges are the variants of `cust::error::CudaError`. */
static int known(int code) {
    static const int ranges[][2] = {
        {0, 8}, {100, 101}, {200, 202}, {205, 220}, {300, 304}, {400, 400}, {500, 500}, {600, 600}, {700, 705}, {708, 719}, {800, 801},
    };
    for (size_t i = 0; i < sizeof ranges / sizeof *ranges; i++)
        if (ranges[i][0] <= code && code <= ranges[i][1]) return code;
    set_thread_number(code);
    return UNKNOWN;
}

/* Returns the driver's own code for the last call on this thread that returned UNKNOWN. */
HIDDEN int matrixai_cuda_unknown_code(void) { return get_thread_number() ? get_thread_number() : UNKNOWN; }

typedef uintptr_t W;
#define TYPES0 void
#define TYPES1 W a
#define TYPES2 TYPES1, W b
#define TYPES3 TYPES2, W c
#define TYPES4 TYPES3, W d
#define TYPES5 TYPES4, W e
#define TYPES6 TYPES5, W f
#define TYPES7 TYPES6, W g
#define TYPES8 TYPES7, W h
#define TYPES9 TYPES8, W i
#define TYPES10 TYPES9, W j
#define TYPES11 TYPES10, W k
#define VALUES0
#define VALUES1 a
#define VALUES2 VALUES1, b
#define VALUES3 VALUES2, c
#define VALUES4 VALUES3, d
#define VALUES5 VALUES4, e
#define VALUES6 VALUES5, f
#define VALUES7 VALUES6, g
#define VALUES8 VALUES7, h
#define VALUES9 VALUES8, i
#define VALUES10 VALUES9, j
#define VALUES11 VALUES10, k

#define CALL(COUNT, NAME)                                                                       \
    HIDDEN int NAME(TYPES##COUNT) {                                                             \
        static void *place;                                                                     \
        int (*function)(TYPES##COUNT) = (int (*)(TYPES##COUNT))find(&place, #NAME);             \
        return function ? known(function(VALUES##COUNT)) : library ? NOT_FOUND : NO_DEVICE;     \
    }
#include "calls.h"

/* Returns the description of any code, which is never NULL and lives as long as the process. */
HIDDEN const char *matrixai_cuda_error_text(int error) {
    static void *place;
    int (*function)(int, const char **) = (int (*)(int, const char **))find(&place, "cuGetErrorString");
    const char *text = NULL;
    if (function && function(error, &text) == SUCCESS && text) return text;
    return library ? "an error without a description" : "no CUDA driver on this machine";
}

/* cust panics if an error has no description, so this function always provides one. */
HIDDEN int cuGetErrorString(int error, const char **text) {
    *text = matrixai_cuda_error_text(error);
    return SUCCESS;
}
