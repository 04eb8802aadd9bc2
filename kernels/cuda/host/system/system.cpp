#include "system.h"

#ifdef _WIN32
#include "windows.h"
#else
#include "unix.h"
#endif
