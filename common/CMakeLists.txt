perun_library(common_base base LTO m PkgConfig::CRYPTO PkgConfig::PCRE2 Threads::Threads)
perun_library(common_json json HOT common_base PkgConfig::CJSON)
perun_library(common_model model LTO common_json)
perun_library(common_catalog catalog common_model)
add_subdirectory(codec)
perun_library(common_vpl vpl RECURSE common_catalog common_codec common_json)
perun_library(common_engine engine RECURSE HOT common_vpl common_json)
perun_library(common_history history HOT common_engine)
perun_library(common_wire wire common_model)
perun_library(common_net net common_json PkgConfig::LWS PkgConfig::UV PkgConfig::SSL PkgConfig::CRYPTO)

if(CMAKE_SYSTEM_PROCESSOR STREQUAL x86_64)
  # This file is called only after a run-time CPU check. With this tuning, gcc emits no extra instruction before tzcnt.
  set_source_files_properties(json/shape_walk_avx2.c PROPERTIES
    COMPILE_OPTIONS "-mavx2;-mbmi;-mbmi2;-mtune=znver2;-falign-loops=1")
endif()

execute_process(COMMAND git rev-parse --short HEAD WORKING_DIRECTORY ${CMAKE_SOURCE_DIR}
                OUTPUT_VARIABLE commit OUTPUT_STRIP_TRAILING_WHITESPACE ERROR_QUIET)
# A build without a Git repository can pass the commit in the environment.
if(NOT commit)
  set(commit $ENV{PERUN_COMMIT})
endif()
if(NOT commit)
  set(commit unknown)
endif()
# Reconfigure after each commit, so that the binary reports the current one.
if(EXISTS ${CMAKE_SOURCE_DIR}/.git/logs/HEAD)
  set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS ${CMAKE_SOURCE_DIR}/.git/logs/HEAD)
endif()
set_source_files_properties(base/version.c PROPERTIES
  COMPILE_DEFINITIONS "PERUN_VERSION=\"${PROJECT_VERSION}\";PERUN_COMMIT=\"${commit}\"")
