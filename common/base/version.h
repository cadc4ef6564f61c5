/* The version of this build, taken from project() in CMakeLists.txt. The returned strings are static. */
#pragma once

const char *version_text(void); /* For example "0.2.0". */
const char *version_commit(void); /* The short Git hash, or "unknown". */
