/* Embeds files in the binary with the assembler's .incbin directive. EMBEDDED returns the content as a struct text. */
#pragma once

#include "common/base/text.h"

#define EMBED(name, path) \
    __asm__(".pushsection .rodata\nembedded_" #name ": .incbin \"" path "\"\nembedded_" #name "_end:\n.popsection\n"); \
    extern const char embedded_##name[], embedded_##name##_end[]
#define EMBEDDED(name) text_slice(embedded_##name, (size_t)(embedded_##name##_end - embedded_##name))
