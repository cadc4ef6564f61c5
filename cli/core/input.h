/* Reads files given on the command line. */
#pragma once

#include "common/base/file.h"
#include "common/base/map.h"

#define INPUT_BYTES_MAX (64u << 20) /* Maximum size of an input file that is read into memory. */

/* Reads a text file into *out, which must be empty. Drops a byte order mark, and refuses encodings other than UTF-8.
 * The path "-" means stdin. On failure, prints a message and returns an error code. The caller frees *out in either
 * case. */
MUST_CHECK int input_read(const char *path, size_t bytes_max, struct text_builder *out);
/* Like input_read, but keeps all bytes. For content whose parser checks the encoding. */
MUST_CHECK int input_read_bytes(const char *path, size_t bytes_max, struct text_builder *out);
/* Converts the line endings of a program or events file that has only CR. It would otherwise be one line or comment. */
void input_convert_lone_cr(struct text_builder *content);
/* Compares the end of `path` with an extension such as ".vpl", in any letter case. */
bool input_has_extension(const char *path, const char *extension);
/* Returns the path of the file that has this stem and, in any letter case, this short extension. If there is none,
 * returns the path with the extension as given. The caller frees the result. */
char *input_with_extension(struct text stem, const char *extension);
/* Prints a message and returns ERR_INVALID for a pipe, device or directory. Call it for paths that a file contains.
 * Only the command line may name a pipe. */
MUST_CHECK int input_check_regular(const char *path);
/* Resolves `name` relative to the directory that contains `sibling`. An absolute name is copied unchanged. The caller
 * frees the result. */
char *input_resolve_path(const char *sibling, const char *name);
/* Also compares device and inode, because different paths can refer to the same file. */
bool input_is_same_file(const char *a, const char *b);
/* Returns the path of the folder that contains a file. The caller frees the result. */
char *input_folder_of(const char *path);
/* Returns the name of the folder that contains a file, also if the path refers to it as "." or "..". The caller frees
 * the result. */
char *input_folder_name(const char *path);

/* A file set is a map that identifies files by device and inode. It never contains a file that does not exist. */
bool input_set_add(struct map *set, const char *path); /* Returns true if the set has grown. */
bool input_set_has(const struct map *set, const char *path);
/* Returns a hash of the names, sizes and modification times that the files had when they were added. */
uint64_t input_set_version(const struct map *set);
