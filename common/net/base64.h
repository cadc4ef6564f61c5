/* Forwards to the new location of this header. */
#pragma once

#include "common/base/base64.h"
