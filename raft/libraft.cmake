# Defines the static library `libraft`, from the distribution's package or from the source that .ci/libraft unpacks.
#
# The version is exact. Other versions have the same soname, but differ in event numbers, memory ownership and defects.
set(raft_version 0.22.1)
set(PERUN_RAFT_SOURCE /usr/local/src/raft-${raft_version} CACHE PATH "Source of libraft, if its package is unsuitable")

execute_process(COMMAND ${PKG_CONFIG_EXECUTABLE} --modversion raft OUTPUT_VARIABLE raft_found
                OUTPUT_STRIP_TRAILING_WHITESPACE ERROR_QUIET)
if(raft_found STREQUAL raft_version)
  pkg_get_variable(raft_libdir raft libdir)
  pkg_get_variable(raft_includedir raft includedir)
  find_library(RAFT_ARCHIVE libraft.a HINTS ${raft_libdir} REQUIRED)
  add_library(libraft STATIC IMPORTED)
  set_target_properties(libraft PROPERTIES IMPORTED_LOCATION ${RAFT_ARCHIVE}
                        INTERFACE_INCLUDE_DIRECTORIES ${raft_includedir} INTERFACE_LINK_LIBRARIES PkgConfig::UV)
  set(PERUN_RAFT_LICENSE /usr/share/doc/libraft-dev/copyright)
  return()
endif()

if(EXISTS ${PERUN_RAFT_SOURCE}/configure.ac)
  file(STRINGS ${PERUN_RAFT_SOURCE}/configure.ac raft_found REGEX "^AC_INIT")
  string(REGEX MATCH "[0-9]+\\.[0-9]+\\.[0-9]+" raft_found "${raft_found}")
endif()
if(NOT raft_found STREQUAL raft_version)
  if(NOT raft_found)
    set(raft_found none)
  endif()
  message(FATAL_ERROR "perun requires libraft ${raft_version}, but found ${raft_found}. Run `.ci/install build`. "
                      "Without root, run `.ci/libraft DIRECTORY` and configure with -DPERUN_RAFT_SOURCE=DIRECTORY.")
endif()

# The sources include the generated header by a relative path, so they are compiled from a copy.
set(raft_copy ${CMAKE_BINARY_DIR}/libraft)
file(COPY ${PERUN_RAFT_SOURCE}/src DESTINATION ${raft_copy})
set(enable_v0 yes) # As in Debian's package, so that both declare the same types.
configure_file(${PERUN_RAFT_SOURCE}/include/raft.h.in ${raft_copy}/include/raft.h @ONLY)
file(GLOB raft_sources ${raft_copy}/src/*.c)
list(FILTER raft_sources EXCLUDE REGEX "/(uv[a-z_]*|fixture|compress|syscall)\\.c$")
add_library(libraft STATIC ${raft_sources})
set_target_properties(libraft PROPERTIES PREFIX "" EXPORT_COMPILE_COMMANDS OFF)
target_compile_options(libraft PRIVATE -w)
target_include_directories(libraft SYSTEM INTERFACE ${raft_copy}/include)
set(PERUN_RAFT_LICENSE ${PERUN_RAFT_SOURCE}/LICENSE)
