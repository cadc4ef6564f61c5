/* The paths of file sinks. The functions are pure. */
#pragma once

#include "common/catalog/topic_syntax.h"

extern const struct topic_syntax file_paths;
