perun_library(common_codec . HOT common_json PkgConfig::ZLIB)

# perun_codec(FOLDER TITLE) adds an optional format. It defines PERUN_WITH_<FOLDER> as an option and as a C macro.
function(perun_codec folder title)
  string(TOUPPER PERUN_WITH_${folder} switch)
  option(${switch} "Support ${title} payloads" ON)
  set_property(SOURCE catalog.c APPEND PROPERTY COMPILE_DEFINITIONS ${switch}=$<BOOL:${${switch}}>)
  if(${switch})
    file(GLOB sources CONFIGURE_DEPENDS ${folder}/*.c)
    target_sources(common_codec PRIVATE ${sources})
  endif()
endfunction()

perun_codec(cbor CBOR)
if(PERUN_WITH_CBOR)
  pkg_check_modules(CBOR REQUIRED IMPORTED_TARGET GLOBAL libcbor)
  target_link_libraries(common_codec PRIVATE PkgConfig::CBOR)
endif()

perun_codec(influx "InfluxDB line protocol")
perun_codec(msgpack MessagePack)
perun_codec(protobuf Protobuf)

perun_codec(sparkplug "Sparkplug B")
if(PERUN_WITH_SPARKPLUG)
  pkg_check_modules(PROTOBUF_C REQUIRED IMPORTED_TARGET GLOBAL libprotobuf-c)
  find_program(PROTOC_C protoc-c REQUIRED)
  # The code is generated while configuring, so that clang-tidy finds the header without a build. The second step
  # touches only files that have changed.
  set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS sparkplug/payload.proto)
  set(generated ${CMAKE_CURRENT_BINARY_DIR}/generated)
  # Newer versions suggest protoc on every call, but their package does not contain it.
  execute_process(COMMAND ${PROTOC_C} --c_out=${CMAKE_CURRENT_BINARY_DIR} payload.proto
                  WORKING_DIRECTORY ${CMAKE_CURRENT_SOURCE_DIR}/sparkplug RESULT_VARIABLE status ERROR_VARIABLE error)
  if(NOT status EQUAL 0)
    message(FATAL_ERROR "protoc-c failed: ${error}")
  endif()
  foreach(file payload.pb-c.c payload.pb-c.h)
    configure_file(${CMAKE_CURRENT_BINARY_DIR}/${file} ${generated}/${file} COPYONLY)
  endforeach()
  target_sources(common_codec PRIVATE ${generated}/payload.pb-c.c)
  target_include_directories(common_codec SYSTEM PRIVATE ${generated})
  target_link_libraries(common_codec PRIVATE PkgConfig::PROTOBUF_C)
endif()
